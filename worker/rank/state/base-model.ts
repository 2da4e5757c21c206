import { realpath } from 'node:fs/promises';
import type { StartupPhase } from '@hayate/crds/worker-config.ts';
import { onlyEvaluates } from '@hayate/crds/worker-config.ts';
import { splitFrozen } from '../../checkpoint/frozen.ts';
import { type BaseFile, baseFileChange, type JobIdentity } from '../../checkpoint/identity.ts';
import { planReading, ranksPerCopy } from '../../checkpoint/pieces.ts';
import { wholeTensor } from '../../checkpoint/shards.ts';
import { specOf } from '../../checkpoint/state-buffer.ts';
import { type BaseWeight, planRounds, stagedBytes, stagedIn, stagingBytes } from '../../compile/base-weights.ts';
import type { BuildSummary } from '../../compile/summary.ts';
import { digestOf } from '../../data/opened-inputs.ts';
import type { Termination } from '../../errors/termination.ts';
import type { HostTensor, TensorSpec } from '../../graph/saved-model.ts';
import { isS3 } from '../../io/storage/location.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { MatchSummary } from '../../models/files/initial-weights.ts';
import type { ComputeLink } from '../compute/link.ts';
import type { StartupProgress } from '../compute/messages.ts';
import type { Context } from '../context.ts';
import type { Group } from '../group/group.ts';
import type { Retained } from '../group/retained.ts';
import { isLocal, type PretrainedFiles } from './initial-weights.ts';
import { type Restored, refusal, resumeAdvice } from './restore.ts';
import { exchangePieces, type PieceExchange } from './shard-group.ts';

/*
 * A checkpoint may refer to frozen weights in the base model's files instead of storing them. Those weights are read
 * only after the checkpoint has been chosen, so that a broken base model never makes a job skip a checkpoint. The
 * weights are loaded in rounds: each round fills a staging buffer and uploads it to the device.
 */

interface Parts {
  built: Pick<BuildSummary, 'planHash' | 'bfloat16Weights'>;
  compute: Pick<ComputeLink, 'readBase' | 'uploadBase'>;
  pretrained: PretrainedFiles;
  group: Group;
  retained: Retained;
  shards: PieceExchange | undefined;
  broadcast: ComputeLink['broadcast'] | undefined;
  telemetry: { enter(phase: StartupPhase): void };
  onProgress: (progress: StartupProgress) => void;
}

const undo = 'a model that has the former files, in any place';

/**
 * Loads the frozen weights that checkpoints do not store, from the base model's files to the device. Loads nothing if
 * the restored checkpoint stores all frozen weights itself. All ranks must call this function concurrently.
 * @param match how the initial weights match the model, if training starts from initial weights
 * @returns the weights that come from the base model, and `restored` without those weights
 * @throws WorkerError, StorageError or AllReduceError
 */
export async function loadBaseModel(
  context: Context,
  parts: Parts,
  restored: Restored,
  match: MatchSummary | undefined,
): Promise<{ referenced: TensorSpec[]; held: Restored }> {
  const { built, pretrained, group } = parts;
  const isRank0 = context.config.rank === 0;
  const names = isRank0 ? (restored.referenced ?? match?.referenced ?? []) : [];
  const own = { names, isNeeded: names.length > 0 && restored.outcome === undefined, planHash: built.planHash };
  if (own.isNeeded) await awaitDownloads(parts);
  if (own.isNeeded && restored.referenced !== undefined) await checkBaseFiles(context, pretrained, restored);
  const plans = (await group.member.allGather('base', JSON.stringify(own))).map(
    (text) => JSON.parse(text) as typeof own,
  );

  const { stored, referenced } = splitFrozen(restored.state.frozen ?? [], plans[0]!.names);
  const weights = referenced.map((each) => ({ ...specOf(each), isBfloat16: built.bfloat16Weights.has(each.name) }));
  // If the ranks have different plans, skip loading, because their collectives would not match. The plans are compared
  // again later, and the mismatch then fails the attempt.
  const isAgreed = plans.every(({ planHash }) => planHash === own.planHash);
  if (plans[0]!.isNeeded && isAgreed) await loadRounds(context, parts, weights);
  const held = referenced.length === 0 ? restored : { ...restored, state: { ...restored.state, frozen: stored } };
  return { referenced: weights, held };
}

async function awaitDownloads({ pretrained, telemetry }: Parts): Promise<void> {
  telemetry.enter('downloading');
  await pretrained.downloads.settled();
  telemetry.enter('loading');
}

const progressIntervalMs = 1000;

/**
 * Whether every pod needs the base model's files. False if the frozen weights are sharded across pods. Also false if
 * the weights are replicated and NCCL is available, because a broadcast is faster than reading.
 */
export function readsBaseInEachPod(
  { layout }: Pick<BuildSummary, 'layout'>,
  { broadcast }: Pick<Partial<Parts>, 'broadcast'>,
  { processesPerWorker }: Pick<Context['config'], 'processesPerWorker'>,
): boolean {
  const ranks = ranksPerCopy(layout.frozen ?? []);
  return ranks === 1 ? broadcast === undefined : ranks <= processesPerWorker;
}

/**
 * Loads the weights to the device in rounds, one staging buffer at a time. A pod that has the base model's files reads
 * its own weights. A pod without the files receives its weights from lower ranks.
 */
async function loadRounds(context: Context, parts: Parts, weights: readonly BaseWeight[]): Promise<void> {
  const { compute, broadcast, onProgress } = parts;
  const { rank } = context.config;
  await awaitDownloads(parts);
  const canRead = await findReaders(context, parts);
  const names = weights.map(({ name }) => name);
  using open = new DisposableStack();
  let exchange = parts.shards;

  const read = async (tensors: HostTensor[]) => {
    const copyRanks = ranksPerCopy(tensors);
    if (copyRanks === 1 && broadcast !== undefined) {
      if (rank === 0) await compute.readBase({ state: { tensors }, names });
      return await broadcast(tensors);
    }
    if (copyRanks === 1 && canRead.every(Boolean)) return await compute.readBase({ state: { tensors }, names });
    exchange ??= await exchangePieces(context, parts, { tensors: [] }, open);
    const { targets, receivers, allGather } = exchange;
    const shards = tensors.map((tensor) => ({ shard: wholeTensor, ...tensor }));
    for (const shard of shards) targets.set(shard.name, shard);
    // Wait until all ranks have uploaded the previous round, because incoming data overwrites the staging buffer.
    await allGather('base', '');
    const share = planReading(canRead, copyRanks)[rank];
    if (share) await compute.readBase({ state: { tensors: shards }, names, sharing: { ...share, receivers } });
    await allGather('base', '');
  };

  const rounds = planRounds(weights);
  const staging = new SharedArrayBuffer(stagingBytes(rounds));
  const bytesOf = (some: readonly BaseWeight[]) => some.reduce((sum, weight) => sum + stagedBytes(weight), 0);
  let reportedMs = performance.now();
  let doneBytes = 0;
  for (const round of rounds) {
    const tensors = stagedIn(staging, round);
    await read(tensors);
    await compute.uploadBase(tensors);
    doneBytes += bytesOf(round);
    if (performance.now() - reportedMs < progressIntervalMs) continue;
    reportedMs = performance.now();
    onProgress({ loading: { fraction: doneBytes / bytesOf(weights), total: weights.length } });
  }
  for (const name of names) exchange?.targets.delete(name);
}

/**
 * Returns, for each rank, whether its pod has the same base model files as rank 0. Files with equal sizes and
 * modification times are assumed to be identical. Other files are compared by digest.
 */
async function findReaders({ config, log }: Context, { pretrained, group }: Parts): Promise<boolean[]> {
  const { rank, worldSize, processesPerWorker } = config;
  if (worldSize === processesPerWorker) return Array.from({ length: worldSize }, () => true);
  const source = pretrained.source!;
  const isFirstOfPod = rank % processesPerWorker === 0;
  const hasFiles = rank === 0 || (isFirstOfPod && (isS3(source.name) || isLocal(source)));
  /** All-gathers the digest of `describe()`. A rank sends '' if `isAsked` is false or if it cannot read its files. */
  const compare = async (isAsked: boolean, describe: () => Promise<unknown>) => {
    const own = isAsked ? await describe().then(digestOf, (error: Error) => ignoreUnlessRank0(error)) : '';
    return await group.member.allGather('base', own);
  };
  const ignoreUnlessRank0 = (error: Error) => {
    if (rank === 0) throw error;
    log.warn(`this pod cannot read ${source.name}, so other pods send it the weights: ${error.message}`);
    return '';
  };
  const versions = await compare(hasFiles, async () => await versionsOf(await pretrained.paths()));
  const isOtherCopy = versions.map((version) => version !== '' && version !== versions[0]);
  const needsDigests = isOtherCopy.includes(true);
  const digests = needsDigests ? await compare(rank === 0 || isOtherCopy[rank]!, () => pretrained.digests()) : [];
  const isSame = (first: number) => (isOtherCopy[first] ? digests[first] === digests[0] : versions[first] !== '');
  if (isOtherCopy[rank] && !isSame(rank))
    log.warn(`the files of ${source.name} in this pod differ from those of rank 0, whose weights all ranks use`);
  return Array.from({ length: worldSize }, (_, each) => isSame(each - (each % processesPerWorker)));
}

async function versionsOf(paths: readonly string[]): Promise<unknown[]> {
  return await Array.fromAsync(paths, async (path) => {
    const { bytes, modifiedMs } = (await defaultStorage.stat(isS3(path) ? path : await realpath(path))) ?? {};
    return [bytes, modifiedMs];
  });
}

/**
 * Returns the digests of the base model's files, which checkpoints record to detect a changed base model. Only rank 0
 * computes the digests.
 * @throws WorkerError or StorageError
 */
export async function identifyBaseFiles(
  context: Context,
  pretrained: PretrainedFiles,
  restored: Restored,
  { isRestored, refersToBase }: { isRestored: boolean; refersToBase: boolean },
): Promise<Pick<JobIdentity, 'baseFiles' | 'copiedFiles'>> {
  const { config } = context;
  // A job that only evaluates needs no digests, unless it has restored a checkpoint that refers to the base model.
  if (config.rank > 0 || (onlyEvaluates(config) && !(isRestored && refersToBase))) return {};
  const { baseFiles, copiedFiles } = restored.identity ?? {};
  // If training has ended, reuse the recorded digests without checking them. From now on, only the model export reads
  // the files, and the export checks the digests itself.
  if (restored.outcome !== undefined) return { baseFiles, copiedFiles };
  if (refersToBase) return { baseFiles: await checkBaseFiles(context, pretrained, restored) };
  return { copiedFiles: copiedFiles ?? (await pretrained.digestsOfCopies()) };
}

/**
 * On rank 0: returns the digests of the base model's files, and compares them with the restored state's digests.
 * @throws WorkerError if the files have changed; StorageError
 */
async function checkBaseFiles(
  { config }: Context,
  pretrained: PretrainedFiles,
  { identity, state, otherJob }: Restored,
): Promise<BaseFile[]> {
  const { source } = pretrained;
  const files = source === undefined ? [] : await pretrained.digests();
  const change = identity?.baseFiles && baseFileChange(identity.baseFiles, files);
  if (change === undefined) return files;
  const model =
    source === undefined ? 'the model has none' : `in ${[source.name, source.commit ?? []].flat().join('@')}`;
  const problem = `step ${state.step} needs the frozen weights of its base model, but ${model}, the file ${change}`;
  const job = otherJob === undefined ? config.job.name : config.checkpoint.resumeFrom!;
  throw refusal({ reason: 'BaseModelChanged', problem, undo }, job);
}

/** If a job has a checkpoint and fails with `BadWeights`, adds advice on how to resume to the failure message. */
export function withBaseModelAdvice(termination: Termination, { config: { reached, job } }: Context): Termination {
  if (termination.reason !== 'BadWeights' || !reached?.checkpointStep) return termination;
  const kept = `The checkpoint of step ${reached.checkpointStep} is kept`;
  const message = `${termination.message}. ${kept}. ${resumeAdvice(job.name, undo)}`;
  return { ...termination, message };
}

import { onlyEvaluates } from '@hayate/crds/worker-config.ts';
import { splitFrozen } from '../../checkpoint/frozen.ts';
import { type BaseFile, baseFileChange, type JobIdentity } from '../../checkpoint/identity.ts';
import { distribute, pieceOf } from '../../checkpoint/pieces.ts';
import { wholeTensor } from '../../checkpoint/shards.ts';
import { specOf } from '../../checkpoint/state-buffer.ts';
import { drainConcurrently, runTasks } from '../../checkpoint/tasks/pool.ts';
import { type BaseWeight, planRounds, stagedBytes, stagedIn, stagingBytes } from '../../compile/base-weights.ts';
import type { BuildSummary } from '../../compile/summary.ts';
import type { Termination } from '../../errors/termination.ts';
import type { HostTensor, TensorSpec } from '../../graph/saved-model.ts';
import { isS3 } from '../../io/storage/location.ts';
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
 * The frozen weights that a checkpoint refers to are read only after that checkpoint has been chosen. So no fault of
 * the base model can make a job pass over a checkpoint. They never enter the state buffer: all ranks fill a staging
 * buffer, upload it, and repeat.
 */

interface Parts {
  built: Pick<BuildSummary, 'planHash' | 'bfloat16Weights'>;
  compute: Pick<ComputeLink, 'readBase' | 'uploadBase'>;
  pretrained: PretrainedFiles;
  group: Group;
  retained: Retained;
  shards: PieceExchange | undefined;
  /** That of NCCL. */
  broadcast: ComputeLink['broadcast'] | undefined;
  onProgress: (progress: StartupProgress) => void;
}

const undo = 'a model that has the former files, in any place';

/**
 * Decides which frozen weights the job's checkpoints refer to, and loads them from the base model to the device. A job
 * whose checkpoint has stored them keeps to that copy. All ranks must call it concurrently.
 * @param match of the initial weights, if training starts from them
 * @returns those weights, and `restored` without them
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
  if (own.isNeeded && restored.referenced !== undefined) await checkBaseFiles(context, pretrained, restored);
  const plans = (await group.member.allGather('base', JSON.stringify(own))).map(
    (text) => JSON.parse(text) as typeof own,
  );

  const { stored, referenced } = splitFrozen(restored.state.frozen ?? [], plans[0]!.names);
  const weights = referenced.map((each) => ({ ...specOf(each), isBfloat16: built.bfloat16Weights.has(each.name) }));
  // Ranks with another model would have other rounds. The rendezvous then says how they differ.
  const isAgreed = plans.every(({ planHash }) => planHash === own.planHash);
  if (plans[0]!.isNeeded && isAgreed) await loadRounds(context, parts, weights);
  const held = referenced.length === 0 ? restored : { ...restored, state: { ...restored.state, frozen: stored } };
  return { referenced: weights, held };
}

const progressIntervalMs = 1000;

async function loadRounds(context: Context, parts: Parts, weights: readonly BaseWeight[]): Promise<void> {
  const { compute, pretrained, shards, broadcast, onProgress } = parts;
  const { rank, worldSize } = context.config;
  const allGather = (value = '') => parts.group.member.allGather('base', value);
  const { source } = pretrained;
  const hasFiles = source !== undefined && isLocal(source);
  const access = await allGather(JSON.stringify({ hasFiles, canRead: hasFiles || isS3(source?.name ?? '') }));
  const ranks = access.map((text) => JSON.parse(text) as { hasFiles: boolean; canRead: boolean });
  const readers = ranks.flatMap(({ canRead }, each) => (each === 0 || canRead ? each : []));
  const reader = { index: readers.indexOf(rank), count: readers.length };
  // NCCL broadcasts faster than a rank reads. On CPUs, the broadcast takes several times as long.
  const allRead = worldSize > 1 && broadcast === undefined && ranks.every((each) => each.hasFiles);
  const names = weights.map(({ name }) => name);
  using open = new DisposableStack();
  let exchange = shards;

  const readShards = async (tensors: HostTensor[]) => {
    await receiveInto(shards!, tensors);
    const sharing = { receivers: shards!.receivers, reader };
    if (reader.index >= 0) await compute.readBase({ state: { tensors }, names, sharing });
    await allGather();
  };
  const readReplicated = async (tensors: HostTensor[]) => {
    if (rank === 0 || allRead) await compute.readBase({ state: { tensors }, names });
    if (worldSize === 1) return;
    // Only the files of rank 0 are verified.
    const checksums = await allGather(allRead ? String(await runTasks(tensors, () => ({ kind: 'crc32' }))) : '');
    if (allRead && new Set(checksums).size === 1) return;
    if (broadcast !== undefined) return await broadcast(tensors);
    exchange ??= await exchangePieces(context, parts, { tensors: [] }, open);
    await broadcastPieces(exchange, tensors);
  };

  const rounds = planRounds(weights);
  const staging = new SharedArrayBuffer(stagingBytes(rounds));
  const bytesOf = (some: readonly BaseWeight[]) => some.reduce((sum, weight) => sum + stagedBytes(weight), 0);
  let reportedMs = performance.now();
  let doneBytes = 0;
  for (const round of rounds) {
    const tensors = stagedIn(staging, round);
    await (round[0]!.shard === undefined ? readReplicated(tensors) : readShards(tensors));
    await compute.uploadBase(tensors);
    doneBytes += bytesOf(round);
    if (performance.now() - reportedMs < progressIntervalMs) continue;
    reportedMs = performance.now();
    onProgress({ loading: { fraction: doneBytes / bytesOf(weights), total: weights.length } });
  }
  for (const name of names) shards?.targets.delete(name);
}

/** It is a barrier, so that no piece arrives while a rank still uploads the previous round. */
async function receiveInto({ targets, allGather }: PieceExchange, tensors: readonly HostTensor[]): Promise<void> {
  for (const tensor of tensors) targets.set(tensor.name, tensor);
  await allGather('base', '');
}

/** Overwrites the tensors with those of rank 0. Every rank holds the only shard of each, so it gets all values. */
async function broadcastPieces(exchange: PieceExchange, tensors: readonly HostTensor[]): Promise<void> {
  const { peers, allGather } = exchange;
  const targets = tensors.map((tensor) => ({ ...tensor, shard: wholeTensor }));
  await receiveInto(exchange, targets);
  const send = (target: HostTensor) =>
    distribute(pieceOf(target.name, target.data, { first: 0 }), target, peers, () => {});
  if (peers.rank === 0)
    await drainConcurrently(targets, concurrentSends, async (queue) => {
      for (const target of queue) await send(target);
    });
  await allGather('base', '');
}

/** Each waits for the last hop of one message before it sends the next. */
const concurrentSends = 8;

/**
 * The digests of the base model's files that the job depends on, for the identity in its checkpoints. Only rank 0
 * computes them.
 * @throws WorkerError or StorageError
 */
export async function identifyBaseFiles(
  context: Context,
  pretrained: PretrainedFiles,
  restored: Restored,
  { isRestored, refersToBase }: { isRestored: boolean; refersToBase: boolean },
): Promise<Pick<JobIdentity, 'baseFiles' | 'copiedFiles'>> {
  const { config } = context;
  // A job that only evaluates a base model neither reads nor writes its digests.
  if (config.rank > 0 || (onlyEvaluates(config) && !(isRestored && refersToBase))) return {};
  const { baseFiles, copiedFiles } = restored.identity ?? {};
  // Once training has finished, only the export reads the files, and the export verifies them itself.
  if (restored.outcome !== undefined) return { baseFiles, copiedFiles };
  if (refersToBase) return { baseFiles: await checkBaseFiles(context, pretrained, restored) };
  return { copiedFiles: copiedFiles ?? (await pretrained.digestsOfCopies()) };
}

/**
 * On rank 0: returns the digests of the base model's files.
 * @throws WorkerError unless they are those of the checkpoint or snapshot; StorageError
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

/** A model that cannot be opened fails the job for good, mostly before it has looked for a checkpoint. */
export function withBaseModelAdvice(termination: Termination, { config: { reached, job } }: Context): Termination {
  if (termination.reason !== 'BadWeights' || !reached?.checkpointStep) return termination;
  const kept = `The checkpoint of step ${reached.checkpointStep} is kept`;
  const message = `${termination.message}. ${kept}. ${resumeAdvice(job.name, undo)}`;
  return { ...termination, message };
}

import { onlyEvaluates } from '@hayate/crds/worker-config.ts';
import { type BaseFile, baseFileChange, type JobIdentity } from '../../checkpoint/identity.ts';
import { ranksPerCopy } from '../../checkpoint/pieces.ts';
import { wholeTensor } from '../../checkpoint/shards.ts';
import { type BaseWeight, planRounds, stagedBytes, stagedIn, stagingBytes } from '../../compile/base-weights.ts';
import type { BuildSummary } from '../../compile/summary.ts';
import type { Termination } from '../../errors/termination.ts';
import type { HostTensor } from '../../graph/saved-model.ts';
import { throttled } from '../../io/progress.ts';
import type { Attempt } from '../attempt.ts';
import type { ComputeLink } from '../compute/link.ts';
import type { Context } from '../context.ts';
import type { Group } from '../group/group.ts';
import { type Restored, refusal, refusalError, resumeAdvice } from '../state/restore.ts';
import { exchangePieces, type PieceExchange } from '../state/shard-group.ts';
import type { BaseModelPlan } from './plan.ts';
import type { PretrainedFiles } from './pretrained-files.ts';

/*
 * A checkpoint may refer to frozen weights in the base model's files instead of storing them. A fault of these files
 * fails the attempt, and never makes a job skip a checkpoint.
 */

interface Parts {
  built: Pick<BuildSummary, 'planHash'>;
  group: Group;
  shards: PieceExchange | undefined;
  broadcast: ComputeLink['broadcast'] | undefined;
  onProgress: (fraction: number) => void;
}

const undo = 'a model that has the former files, in any place';

/**
 * Loads `weights` from the base model's files to the device, in rounds. Each round fills a staging buffer and uploads
 * it. All ranks must call this function concurrently.
 * @throws WorkerError, StorageError or AllReduceError
 */
export async function loadBaseModel(
  attempt: Attempt,
  { built, group, shards, broadcast, onProgress }: Parts,
  plan: BaseModelPlan,
  weights: readonly BaseWeight[],
): Promise<void> {
  const { config, compute, retained } = attempt;
  // If the ranks have planned different steps, skip loading, because their rounds would not match. The plans are
  // compared again later, and the mismatch then fails the attempt.
  if (new Set(await group.member.allGather('base', built.planHash)).size > 1) return;
  const names = weights.map(({ name }) => name);
  using open = new DisposableStack();
  let exchange = shards;

  const read = async (tensors: HostTensor[]) => {
    const isSharded = ranksPerCopy(tensors) > 1;
    const shares = isSharded ? plan.sharded : plan.replicated;
    if (shares === 'broadcast') {
      if (config.rank === 0) await compute.readBase({ state: { tensors }, names });
      return await broadcast!(tensors);
    }
    const readsAlone = !isSharded && !shares.includes(undefined);
    if (readsAlone) return await compute.readBase({ state: { tensors }, names });
    exchange ??= await exchangePieces(attempt, { group, retained }, { tensors: [] }, open);
    const { targets, receivers, allGather } = exchange;
    const parts = tensors.map((tensor) => ({ shard: wholeTensor, ...tensor }));
    for (const part of parts) targets.set(part.name, part);
    // Wait until all ranks have uploaded the previous round, because incoming data overwrites the staging buffer.
    await allGather('base', '');
    const share = shares[config.rank];
    if (share) await compute.readBase({ state: { tensors: parts }, names, sharing: { ...share, receivers } });
    await allGather('base', '');
  };

  const rounds = planRounds(weights);
  const staging = new SharedArrayBuffer(stagingBytes(rounds));
  const bytesOf = (some: readonly BaseWeight[]) => some.reduce((sum, weight) => sum + stagedBytes(weight), 0);
  const report = throttled(onProgress);
  let doneBytes = 0;
  for (const round of rounds) {
    const tensors = stagedIn(staging, round);
    await read(tensors);
    await compute.uploadBase(tensors);
    doneBytes += bytesOf(round);
    report(doneBytes / bytesOf(weights));
  }
  for (const name of names) exchange?.targets.delete(name);
}

/**
 * Whether every pod needs the base model's files. False if the frozen weights are sharded across pods. Also false if
 * the weights are replicated and NCCL is available, because a broadcast is faster than reading.
 */
export function readsBaseInEachPod(
  { layout }: Pick<BuildSummary, 'layout'>,
  hasNccl: boolean,
  { processesPerWorker }: Pick<Context['config'], 'processesPerWorker'>,
): boolean {
  const ranks = ranksPerCopy(layout.frozen ?? []);
  return ranks === 1 ? !hasNccl : ranks <= processesPerWorker;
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
  refersToBase: boolean,
): Promise<Pick<JobIdentity, 'baseFiles' | 'copiedFiles'>> {
  const { config } = context;
  const isRestored = restored.identity !== undefined;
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
export async function checkBaseFiles(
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
  throw refusalError(refusal({ reason: 'BaseModelChanged', problem, undo }, otherJob?.name ?? config.job.name));
}

/** If a job has a checkpoint and fails with `BadWeights`, adds advice on how to resume to the failure message. */
export function withBaseModelAdvice(termination: Termination, { config: { reached, job } }: Context): Termination {
  if (termination.reason !== 'BadWeights' || !reached?.checkpointStep) return termination;
  const kept = `The checkpoint of step ${reached.checkpointStep} is kept`;
  const message = `${termination.message}. ${kept}. ${resumeAdvice(job.name, undo)}`;
  return { ...termination, message };
}

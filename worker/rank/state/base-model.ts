import { namesOf, splitFrozen } from '../../checkpoint/frozen.ts';
import { type BaseFile, baseFileChange } from '../../checkpoint/identity.ts';
import { hasShardedWeights } from '../../checkpoint/state-buffer.ts';
import type { Termination } from '../../errors/termination.ts';
import type { MatchSummary } from '../../model-files/initial-weights.ts';
import type { ComputeLink } from '../compute/link.ts';
import type { Context } from '../context.ts';
import { initializeWeights, type PretrainedFiles } from './initial-weights.ts';
import { type Restored, refusal, resumeAdvice } from './restore.ts';
import type { ShardGroup } from './shard-group.ts';

/*
 * The frozen weights that a checkpoint refers to are read only after that checkpoint has been chosen. So no fault of
 * the base model can make a job pass over a checkpoint.
 */

interface Parts {
  compute: Pick<ComputeLink, 'initialize'>;
  pretrained: PretrainedFiles;
  shards: ShardGroup | undefined;
}

const undo = 'a model that has the former files, in any place';

/**
 * Decides which frozen weights the job's checkpoints refer to, and reads them as a first start does if the state comes
 * from such a checkpoint. A job whose checkpoint has stored them keeps to that copy. All ranks must call it
 * concurrently.
 * @param match of the initial weights, if training starts from them
 * @returns their names. Empty on a rank that writes no checkpoints.
 * @throws WorkerError or StorageError
 */
export async function referToBaseModel(
  context: Context,
  { compute, pretrained, shards }: Parts,
  restored: Restored,
  match: MatchSummary | undefined,
): Promise<string[]> {
  const { rank } = context.config;
  const isNew = rank === 0 && restored.referenced === undefined && pretrained.isReferenced;
  let plan = { names: (isNew ? match?.ofBaseModel : undefined) ?? [], isRestored: false };
  if (rank === 0 && restored.referenced?.length) {
    await checkBaseFiles(context, pretrained, restored);
    plan = { names: restored.referenced, isRestored: true };
  }
  if (shards !== undefined)
    plan = JSON.parse((await shards.allGather('base', rank === 0 ? JSON.stringify(plan) : ''))[0]!);

  const { referenced: frozen } = splitFrozen(restored.state.frozen ?? [], plan.names);
  const state = { step: 0, tensors: [], frozen };
  // The other ranks get replicated weights from the broadcast.
  if (plan.isRestored && (rank === 0 || hasShardedWeights(state))) {
    const baseOnly: Parts['compute'] = {
      initialize: (request) => compute.initialize({ ...request, isBaseOnly: true }),
    };
    await initializeWeights(context, baseOnly, state, pretrained.source?.name, shards, pretrained);
  }
  return namesOf(frozen);
}

/**
 * On rank 0: returns the digests of the base model's files.
 * @throws WorkerError unless they are those of the checkpoint or snapshot; StorageError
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

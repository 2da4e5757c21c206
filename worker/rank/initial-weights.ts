import { dirname } from 'node:path';
import type { TrainingState } from '../checkpoint/state.ts';
import type { BuildSummary } from '../compile/summary.ts';
import { programDirectory } from '../program/directory.ts';
import { moduleFile } from '../program/load.ts';
import type { ComputeLink } from './compute-link.ts';
import type { Context } from './context.ts';
import { checkpointDirectory } from './restore.ts';

/** Whether a rank without a checkpoint skips initialization, because rank 0 probably has other weights. */
export function expectsBroadcast({ config: { rank, job, checkpoint } }: Context, built: BuildSummary): boolean {
  return rank > 0 && (job.attempt > 1 || checkpoint.resumeFrom !== undefined || built.hasInitialWeights);
}

/**
 * Fills `state` with random weights, or with the program's `initialWeights`, which only rank 0 reads.
 * @returns a human-readable summary of how `initialWeights` match the model
 */
export async function initializeWeights(
  context: Context,
  compute: Pick<ComputeLink, 'initialize'>,
  state: TrainingState,
  source: string | undefined,
): Promise<readonly string[] | undefined> {
  const module = moduleFile(context.config.training.program, programDirectory(process.env, process.cwd()));
  const places = {
    program: module === undefined ? process.cwd() : dirname(module),
    checkpoints: checkpointDirectory(context),
    job: context.config.job,
  };
  const { match } = await compute.initialize({
    state,
    ...(source !== undefined && { initialWeights: { source, context: places } }),
  });
  if (match !== undefined) context.log[match.isPoor ? 'warn' : 'info'](match.messages.join('; '));
  return match?.messages;
}

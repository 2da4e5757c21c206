import { dirname } from 'node:path';
import type { TrainingState } from '../checkpoint/state.ts';
import type { BuildSummary } from '../compile/summary.ts';
import { isPoorMatch, matchMessages, matchWeights } from '../model-files/initial-weights.ts';
import { loadPretrainedWeights } from '../model-files/pretrained-weights.ts';
import { programDirectory } from '../program/directory.ts';
import { withLocation } from '../program/error-location.ts';
import { moduleFile } from '../program/load.ts';
import { ProgramError } from '../program/program-error.ts';
import type { Context } from './context.ts';
import { checkpointDirectory } from './restore.ts';
import { WorkerError } from './termination.ts';

/** Initial state of a run that has no checkpoint. */
export interface InitialState {
  state: TrainingState;
  /** Human-readable summary of how the program's `initialWeights` match the model. */
  initialWeights?: readonly string[];
}

/**
 * Returns random weights, or those from the program's `initialWeights`. Only rank 0 reads the file; the other ranks
 * fetch its state. Throws WorkerError if the file is unusable.
 */
export async function firstState(context: Context, built: BuildSummary): Promise<InitialState> {
  const { initial, initialWeights: source, model } = built;
  if (source === undefined || model === undefined) return { state: initial };
  const module = moduleFile(context.config.training.program, programDirectory(process.env, process.cwd()));
  try {
    const given = await loadPretrainedWeights(source, {
      program: module === undefined ? process.cwd() : dirname(module),
      checkpoints: checkpointDirectory(context),
      job: context.config.job,
    });
    const fit = matchWeights(initial, model.weights, given);
    const initialWeights = matchMessages(fit, source);
    context.log[isPoorMatch(fit) ? 'warn' : 'info'](initialWeights.join('; '));
    return { state: fit.state, initialWeights };
  } catch (cause) {
    if (!(cause instanceof ProgramError)) throw cause;
    const message = withLocation(cause.message, cause, module);
    throw new WorkerError({ class: 'program', reason: 'BadWeights', message, blamedRank: 0 }, { cause });
  }
}

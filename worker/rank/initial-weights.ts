import { dirname } from 'node:path';
import type { TrainingState } from '../checkpoint/state.ts';
import type { Built } from '../compile/summary.ts';
import { givenWeights } from '../model-files/given-weights.ts';
import { fitSentences, isPoor, withWeights } from '../model-files/initial-weights.ts';
import { programDirectory } from '../program/directory.ts';
import { moduleFile } from '../program/load.ts';
import { withPlace } from '../program/place.ts';
import { ProgramError } from '../program/program-error.ts';
import type { Context } from './context.ts';
import { checkpointDirectory } from './restore.ts';
import { WorkerError } from './termination.ts';

/** How a training starts that no checkpoint continues. */
export interface Start {
  state: TrainingState;
  /** How the weights that the program's `initialWeights` names fit the model, in sentences for people. */
  initialWeights?: readonly string[];
}

/**
 * The state of a new training: random weights, or those that the program's `initialWeights` names. Only rank 0 reads
 * that file, and the other ranks get their state from rank 0. Throws WorkerError if the file cannot be used.
 */
export async function firstState(context: Context, built: Built): Promise<Start> {
  const { initial, initialWeights: source, model } = built;
  if (source === undefined || model === undefined) return { state: initial };
  const module = moduleFile(context.config.training.program, programDirectory(process.env, process.cwd()));
  try {
    const given = await givenWeights(source, {
      program: module === undefined ? process.cwd() : dirname(module),
      checkpoints: checkpointDirectory(context),
      job: context.config.job,
    });
    const fit = withWeights(initial, model.weights, given);
    const initialWeights = fitSentences(fit, source);
    context.log[isPoor(fit) ? 'warn' : 'info'](initialWeights.join('; '));
    return { state: fit.state, initialWeights };
  } catch (cause) {
    if (!(cause instanceof ProgramError)) throw cause;
    const message = withPlace(cause.message, cause, module);
    throw new WorkerError({ class: 'program', reason: 'BadWeights', message, blamedRank: 0 }, { cause });
  }
}

import { setTimeout } from 'node:timers/promises';
import { globalBatchSizeOf } from '../../compile/build.ts';
import { DataError } from '../../errors/data-error.ts';
import { GraphError } from '../../errors/graph-error.ts';
import { ProgramError } from '../../errors/program-error.ts';
import { hasStoppedEarly } from '../../program/validation/early-stopping.ts';
import { validationSchedule } from '../../program/validation/schedule.ts';
import { canDeferValidation } from '../after-step.ts';
import type { Checkpointer } from '../checkpointer.ts';
import type { RunRequest } from '../messages.ts';
import type { Trainer } from '../trainer.ts';
import { Completions } from './completions.ts';
import { Evaluator } from './evaluate.ts';
import { GenerationBudget } from './generation-budget.ts';

const stopPollMs = 100;

/** Validation, best-model tracking and early stopping for one rank. */
export interface Validator {
  /**
   * Call before the first step. Checks the validation data. If training resumes at a step where validation is due, or
   * where the job has stopped early, also runs that validation again.
   */
  begin: () => Promise<void>;
  isDue: (step: number) => boolean;
  /** Evaluates this rank's share of the validation data. Stops the trainer if the ranks then decide to stop. */
  run: () => Promise<void>;
  /**
   * If this rank is stopping, call this function instead of `run`. With sharded weights, validation needs every rank,
   * so the other ranks would wait for this rank. This function tells them to stop too.
   */
  cancel: () => Promise<unknown>;
  close: () => Promise<void>;
}

/** Returns undefined if the program has no validation data or the request disables validation. */
export function openValidator(job: RunRequest, trainer: Trainer, checkpointer: Checkpointer): Validator | undefined {
  const { training, state, rank, worldSize, steps, reportValidation, clock, post, stopAfter, stateLock } = job;
  const { validation, request, data } = training;
  const options = request.program.validation;
  if (validation === undefined || options === undefined || reportValidation === undefined) return undefined;
  const warn = (message: string) => post({ kind: 'warning', message });
  const globalBatchSize = globalBatchSizeOf(request, worldSize);
  const { weights, context } = trainer;
  const evaluator = new Evaluator({
    training,
    evaluation: validation.evaluation,
    weights,
    context,
    worldSize,
    clock,
    warn,
    onNonFinite: () => weights.diagnose(trainer.completedSteps - 1),
  });
  const isDue = validationSchedule(options, { steps, globalBatchSize, samples: data.samples, start: state });
  // Save the best model only if validation runs periodically. Otherwise only the final model is kept.
  const savesBest = checkpointer.saves && (options.everySteps !== undefined || options.everyEpochs !== undefined);
  const completions = new Completions({ training, clock, post }, evaluator);
  const budget = new GenerationBudget(clock());
  let generatedStep: number | undefined;
  /** All ranks call this together. Only rank 0 decides, and the others serve its all-gathers, if there are any. */
  const generate = async (step: number, isRequired: boolean) => {
    if (options.completions === undefined) return;
    const isStopped = () => stopAfter() !== undefined;
    const generates = rank === 0 && step !== generatedStep && (isRequired || budget.allows(clock()));
    if (!generates) return void (await evaluator.serveAllGathers(isStopped));
    generatedStep = step;
    await completions.prepare();
    const startedMs = clock();
    const samples = await completions.generate(isStopped);
    budget.spend(clock() - startedMs);
    if (samples !== undefined) post({ kind: 'completions', step, samples });
  };
  let isFirst = state.step === 0;

  const validate = async () => {
    const step = trainer.completedSteps;
    const isStopping = () => canDeferValidation(step, job) && stopAfter() !== undefined;
    post({ kind: 'phase', phase: 'validating' });
    const postRows = async (lines: Uint8Array) => {
      await job.rowsStored?.();
      post({ kind: 'rowResults', step, lines });
    };
    const measures = await evaluator.evaluate(isStopping, postRows);
    // Skip generating text if the evaluation was stopped, in which case `measures` is undefined. With sharded weights,
    // generating text needs all ranks. No rank skips it alone, because the ranks agreed on whether to stop.
    if (measures !== undefined) await generate(step, isFirst || step >= steps);
    isFirst = false;
    // A new best model is copied into the buffer that checkpoints use, so wait until that buffer is free. Waiting
    // cannot cause a timeout, because no all-reduce is in flight.
    const mustWait = () => savesBest && stateLock?.isHeld === true && !isStopping();
    while (mustWait()) await Promise.race([stateLock?.released(), setTimeout(stopPollMs)]);
    const { samples } = evaluator;
    const decision = measures && !isStopping() ? await reportValidation({ step, measures, samples }) : undefined;
    if (decision === undefined) return trainer.stop();
    if (decision.isBest && savesBest) post({ kind: 'best', state: checkpointer.copyState() });
    if (step >= steps || decision.stopReason === undefined) return;
    // Only now is it known that this validation is the last.
    await generate(step, true);
    trainer.stop(decision.stopReason);
  };
  const cancel = () => evaluator.serveAllGathers(() => true);
  // A fault of the validation data leaves the weights intact. The ranks then stop as for SIGTERM, with a checkpoint.
  const run = async () => {
    try {
      await validate();
    } catch (error) {
      const isOfProgram = error instanceof ProgramError || error instanceof DataError || error instanceof GraphError;
      if (!isOfProgram || !job.stopAndFail || !canDeferValidation(trainer.completedSteps, job)) throw error;
      job.stopAndFail(error);
      while (stopAfter() === undefined) await setTimeout(stopPollMs);
      await cancel();
      trainer.stop();
    }
  };
  const begin = async () => {
    await evaluator.begin();
    const isScheduled = state.step > 0 ? isDue(state.step) : options.onStart;
    // Other data or another batch size moves the validations by epochs, so the step of an early stop may no longer be
    // due. Repeating its validation stops the job again, and gives the job its final metrics.
    if (isScheduled || hasStoppedEarly(state.earlyStopping, state.step, validation.monitor)) await validate();
  };
  return { begin, isDue, run, cancel, close: () => evaluator.close() };
}

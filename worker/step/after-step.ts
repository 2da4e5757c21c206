export interface AfterStepInputs {
  /** Completed steps, including this one. */
  step: number;
  steps: number;
  /** This step only accumulates gradients. */
  accumulates: boolean;
  gradientAccumulationSteps: number;
  checkpointEverySteps: number;
  /** On rank 0: checkpoint.everySeconds has passed, or a postponed checkpoint can be taken. */
  isCheckpointTime?: boolean;
  /** An in-memory snapshot is due on this rank. */
  isSnapshotTime?: boolean;
  isValidationStep: boolean;
  /** The step after which a stop was requested, if any. */
  stopAfter: number | undefined;
}

/** The work to do between two steps. */
export interface AfterStep {
  shouldStop: boolean;
  shouldValidate: boolean;
  shouldCheckpoint: boolean;
  /** Apply this step's reduced gradients now instead of during the next step. */
  shouldDrain: boolean;
}

/**
 * All ranks reach the same decision, with one exception: a rank may drain alone for a timed checkpoint or snapshot,
 * because draining sends nothing. With a sharded state, the ranks vote on timed checkpoints, and so agree on them too.
 */
export function afterStep(inputs: AfterStepInputs): AfterStep {
  const {
    step,
    steps,
    accumulates,
    gradientAccumulationSteps,
    checkpointEverySteps,
    isValidationStep,
    stopAfter = Infinity,
  } = inputs;
  const shouldValidate = !accumulates && isValidationStep;
  // After a stop request, a due validation is left to the resumed run, because other ranks may no longer join it.
  const shouldStop = !accumulates && step < steps && (step >= stopAfter || (shouldValidate && stopAfter < Infinity));
  // Checkpoints do not store accumulated gradients, so they are delayed until the next update.
  const isDue = step % checkpointEverySteps < gradientAccumulationSteps || inputs.isCheckpointTime === true;
  const shouldCheckpoint = !accumulates && step < steps && isDue;
  return {
    shouldStop,
    shouldValidate,
    shouldCheckpoint,
    shouldDrain:
      shouldStop ||
      shouldValidate ||
      shouldCheckpoint ||
      step === steps ||
      (!accumulates && inputs.isSnapshotTime === true),
  };
}

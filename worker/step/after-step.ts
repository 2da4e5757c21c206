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
 * Decides what to do after a step. All ranks decide alike, except that one rank may apply its pending update early for
 * a timed checkpoint or snapshot, which needs no communication. Sharded ranks vote on timed checkpoints instead.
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
  // After a stop request, leave a due validation to the resumed run, since other ranks may not take part now.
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

export interface AfterStepInputs {
  /** Completed steps, including this one. */
  step: number;
  steps: number;
  /** This step only accumulates gradients. */
  accumulates: boolean;
  gradientAccumulationSteps: number;
  checkpointEverySteps: number;
  /** Whether checkpoint.everySeconds has passed, or a postponed checkpoint can now be taken. */
  isCheckpointTime?: boolean;
  isSnapshotTime?: boolean;
  isValidationStep: boolean;
  /** If a stop was requested, the last step to run. */
  stopAfter: number | undefined;
}

export interface AfterStep {
  shouldStop: boolean;
  shouldValidate: boolean;
  shouldCheckpoint: boolean;
  /** Apply this step's reduced gradients now instead of during the next step. */
  shouldDrain: boolean;
}

/**
 * Decides what to do after a step. All ranks reach the same decision, except for time-based checkpoints and snapshots.
 * For those, one rank may apply its pending update early, which needs no communication. If the state is sharded, the
 * ranks agree on time-based checkpoints first.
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
  // If a stop is pending and validation is due, stop now, as other ranks may not validate. The resumed run validates.
  const shouldStop = !accumulates && step < steps && (step >= stopAfter || (shouldValidate && stopAfter < Infinity));
  // During gradient accumulation, delay a checkpoint until the next update, because it cannot store partial sums.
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

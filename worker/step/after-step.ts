export interface AfterStepInputs {
  /** Steps done with this one, and all steps of the training. */
  step: number;
  steps: number;
  /** The step keeps its gradients for a later update. */
  accumulates: boolean;
  gradientAccumulationSteps: number;
  checkpointEverySteps: number;
  /** Validation samples are to be measured after this step. */
  isValidationStep: boolean;
  /** Somebody has asked to stop after that step. */
  stopAfter: number | undefined;
}

/** What follows a step before the next one begins. */
export interface AfterStep {
  isStopped: boolean;
  isMeasured: boolean;
  isSaved: boolean;
  /** The weights are updated by this step's sums at once, not in the next step. */
  isDrained: boolean;
}

/** Decides what follows a step; the same on all ranks. */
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
  const isMeasured = !accumulates && isValidationStep;
  // If the group stops, other ranks may take no part in a measurement any more. The resumed training measures instead.
  const isStopped = !accumulates && step < steps && (step >= stopAfter || (isMeasured && stopAfter < Infinity));
  // A state has no accumulated gradients, so it is saved after the next update.
  const isSaved = !accumulates && step < steps && step % checkpointEverySteps < gradientAccumulationSteps;
  return { isStopped, isMeasured, isSaved, isDrained: isStopped || isMeasured || isSaved || step === steps };
}

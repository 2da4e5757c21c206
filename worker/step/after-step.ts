export interface AfterStepInputs {
  /** Completed steps, including this one. */
  step: number;
  steps: number;
  checkpointEverySteps: number;
  hasPersistentCheckpoints?: boolean | undefined;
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
 * Decides what to do after a step. All ranks reach the same decision, except for time-based checkpoints and snapshots,
 * because each rank reads its own clock.
 *
 * Before a rank saves, it must apply its pending optimizer update. If the training state is replicated, this update
 * needs no communication, so one rank can safely save alone. If the state is sharded, the ranks agree on
 * `isCheckpointTime` before they call this function.
 */
export function afterStep(inputs: AfterStepInputs): AfterStep {
  const { step, steps, checkpointEverySteps, isValidationStep: shouldValidate, stopAfter = Infinity } = inputs;
  const isLast = step === steps;
  // If validation is due after a stop was requested, stop now, and let the resumed run validate. Validation needs all
  // ranks, and other ranks may skip it because of the stop request.
  const defersValidation = shouldValidate && stopAfter < Infinity && canDeferValidation(step, inputs);
  const shouldStop = defersValidation || (!isLast && step >= stopAfter);
  const shouldCheckpoint = !isLast && (step % checkpointEverySteps === 0 || inputs.isCheckpointTime === true);
  const shouldDrain = isLast || shouldStop || shouldValidate || shouldCheckpoint || inputs.isSnapshotTime === true;
  return { shouldStop, shouldValidate, shouldCheckpoint, shouldDrain };
}

/**
 * Whether a stop cancels the validation after `step`, and leaves that validation to the resumed run. The final
 * validation can outlast the grace period, so a stop cancels the final validation too. The exceptions are a job whose
 * checkpoint would be lost with its pod, and a job that only evaluates. Those jobs try to finish instead.
 */
export function canDeferValidation(
  step: number,
  { steps, hasPersistentCheckpoints }: Pick<AfterStepInputs, 'steps' | 'hasPersistentCheckpoints'>,
): boolean {
  return step < steps || (steps > 0 && hasPersistentCheckpoints === true);
}

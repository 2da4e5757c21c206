import type { Warning } from '@hayate/crds/warnings.ts';
import { z } from 'zod';
import { formatMetric } from '../../format.ts';
import type { Monitor } from './monitor.ts';

const observation = z.object({ step: z.int(), value: z.number() });

/** Early-stopping state. It is stored in checkpoints, so that a resumed run stops at the same step. */
export const earlyStopping = z.object({
  metric: z.string(),
  step: z.int(),
  best: observation,
  /** The last improvement by more than `minDelta`. */
  lastImprovement: observation,
  /** The number of validations since `lastImprovement`. */
  waited: z.int(),
});
export type EarlyStoppingState = z.output<typeof earlyStopping>;

export interface EarlyStoppingUpdate {
  earlyStopping: EarlyStoppingState;
  isBest: boolean;
  /** Set if training should stop. It completes the message `stopped early after step 20: `. */
  stopReason: string | undefined;
}

/** Updates the state with a validation result. If a resumed run validates a step again, the state stays unchanged. */
export function updateEarlyStopping(
  before: EarlyStoppingState | undefined,
  found: z.output<typeof observation>,
  monitor: Monitor,
): EarlyStoppingUpdate {
  const known = before?.metric === monitor.metric ? before : undefined;
  const earlyStopping = known !== undefined && found.step <= known.step ? known : after(known, found, monitor);
  return {
    earlyStopping,
    isBest: earlyStopping.best.step === found.step,
    stopReason: stopReasonOf(earlyStopping, monitor),
  };
}

/** Whether the patience ran out at the validation after `step`. A job that resumes from that step must not train. */
export function hasStoppedEarly(state: EarlyStoppingState | undefined, step: number, monitor: Monitor): boolean {
  return state?.step === step && stopReasonOf(state, monitor) !== undefined;
}

/** Returns a warning if the job has validated a trained model, but the model before training is still the best. */
export function noImprovementWarning(state: EarlyStoppingState | undefined): Warning | undefined {
  if (state === undefined || state.step === 0 || state.best.step > 0) return undefined;
  const { metric, best } = state;
  const finding = `no validation had a better ${metric} than the ${formatMetric(metric, best.value)} before training`;
  const advice = 'Try a lower learning rate if the training loss rose or jumped, and a higher one if it hardly moved';
  const overfitting = 'If it fell, the model has overfitted: use more data, or fewer epochs';
  return { reason: 'NoImprovement', message: `training did not help: ${finding}. ${advice}. ${overfitting}` };
}

function after(
  before: EarlyStoppingState | undefined,
  found: z.output<typeof observation>,
  { metric, mode, minDelta }: Monitor,
): EarlyStoppingState {
  const { step, value } = found;
  if (before === undefined) return { metric, step, best: found, lastImprovement: found, waited: 0 };
  const gain = (than: number) => (mode === 'max' ? value - than : than - value);
  const isImprovement = gain(before.lastImprovement.value) > minDelta;
  return {
    metric,
    step,
    best: gain(before.best.value) > 0 ? found : before.best,
    lastImprovement: isImprovement ? found : before.lastImprovement,
    waited: isImprovement ? 0 : before.waited + 1,
  };
}

function stopReasonOf(
  { metric, lastImprovement, waited }: EarlyStoppingState,
  { patience }: Monitor,
): string | undefined {
  if (patience === undefined || waited < patience) return undefined;
  const value = Number(lastImprovement.value.toPrecision(4));
  return `${metric} on validation samples has not improved since step ${lastImprovement.step}, when it was ${value}`;
}

export interface ValidationOutcome {
  isBest: boolean;
  stopReason?: string | undefined;
}

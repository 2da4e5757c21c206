import { z } from 'zod';
import type { Monitor } from './monitor.ts';

const reached = z.object({ step: z.int(), value: z.number() });

/** How good the models of a training were so far. Checkpoints contain it, so that a resumed training stops early after the same step. */
export const earlyStopping = z.object({
  /** Name of the metric that the values belong to. */
  metric: z.string(),
  /** Step of the newest measurement. */
  step: z.int(),
  best: reached,
  /** The last value that was better by more than `minDelta`. `patience` counts from there. */
  advance: reached,
  /** Measurements since then. */
  waited: z.int(),
});
export type EarlyStoppingState = z.output<typeof earlyStopping>;

export interface Judgement {
  earlyStopping: EarlyStoppingState;
  isBest: boolean;
  /** Why the training ends now, as words after `stopped early after step 20: `; undefined: it goes on. */
  stopReason: string | undefined;
}

/** Updates the early-stopping state with a new measurement. A resumed training may measure a step again; that changes nothing. */
export function judge(
  before: EarlyStoppingState | undefined,
  found: z.output<typeof reached>,
  monitor: Monitor,
): Judgement {
  const known = before?.metric === monitor.metric ? before : undefined;
  const earlyStopping = known !== undefined && found.step <= known.step ? known : after(known, found, monitor);
  return {
    earlyStopping,
    isBest: earlyStopping.best.step === found.step,
    stopReason: stopReasonOf(earlyStopping, monitor),
  };
}

function after(
  before: EarlyStoppingState | undefined,
  found: z.output<typeof reached>,
  { metric, mode, minDelta }: Monitor,
): EarlyStoppingState {
  const { step, value } = found;
  if (before === undefined) return { metric, step, best: found, advance: found, waited: 0 };
  const gain = (than: number) => (mode === 'max' ? value - than : than - value);
  const isAdvance = gain(before.advance.value) > minDelta;
  return {
    metric,
    step,
    best: gain(before.best.value) > 0 ? found : before.best,
    advance: isAdvance ? found : before.advance,
    waited: isAdvance ? 0 : before.waited + 1,
  };
}

function stopReasonOf({ metric, advance, waited }: EarlyStoppingState, { patience }: Monitor): string | undefined {
  if (patience === undefined || waited < patience) return undefined;
  const value = Number(advance.value.toPrecision(4));
  return `${metric} on validation samples has not improved since step ${advance.step}, when it was ${value}`;
}

import { z } from 'zod';
import { stepMemory } from '../memory/over-step.ts';
import { timeline } from '../timeline/recorded-step.ts';

/** Some consecutive steps, as one point of a curve. All numbers except the counts are means over them. */
const span = z.object({
  /** The last of these steps. */
  step: z.int().min(1),
  steps: z.int().min(1),
  /** Loss of rank 0's samples. */
  loss: z.number(),
  seconds: z.number(),
  /** Part of `seconds` in which rank 0 waited for gradients of others. */
  waitedSeconds: z.number(),
});
export type Span = z.output<typeof span>;

/** What validation samples say of the model after a step. */
export const validationResult = z.object({
  step: z.int().min(0),
  /** By name; `loss` is always there. */
  metrics: z.record(z.string(), z.number()),
  /** The best so far by the program's `monitor`. */
  isBest: z.boolean(),
});
export type ValidationResult = Readonly<z.output<typeof validationResult>>;

/** The curves and facts on a training's page. Checkpoints contain the history, so a resumed training continues the same curves. */
export const historySchema = z.object({
  job: z.string(),
  /** A built-in program's name, or the path of a module. */
  program: z.string(),
  /** Number of ranks. */
  workers: z.int().min(1),
  globalBatchSize: z.int().min(1),
  /** When it was written, in ISO 8601. */
  time: z.iso.datetime(),
  spans: z.array(span).max(1000),
  validations: z.array(validationResult).max(1000),
  /** Why the training ended before its last step, if it did so by itself. */
  stoppedEarly: z.string().optional(),
  memory: stepMemory.optional(),
  /** Some steps in detail, as rank 0 saw them. */
  timeline: timeline.optional(),
});
export type History = z.output<typeof historySchema>;

/** Most points of a curve. If there are more, each two become one, and from then on a point has twice as many steps. */
const maxSpans = 256;

/** Adds a step to a curve. */
export function withStep(spans: readonly Span[], done: Omit<Span, 'steps'>): Span[] {
  const step = { ...done, steps: 1 };
  const last = spans.at(-1);
  if (last !== undefined && last.steps < (spans[0]?.steps ?? 1)) return [...spans.slice(0, -1), joined(last, step)];
  if (spans.length < maxSpans) return [...spans, step];
  return [...halved(spans), step];
}

/** The same curve with half as many points. */
export function halved(spans: readonly Span[]): Span[] {
  return spans.flatMap((span, at) => {
    const next = spans[at + 1];
    if (at % 2 === 1) return [];
    return next === undefined ? [span] : [joined(span, next)];
  });
}

function joined(first: Span, second: Span): Span {
  const steps = first.steps + second.steps;
  const mean = (of: 'loss' | 'seconds' | 'waitedSeconds') =>
    (first[of] * first.steps + second[of] * second.steps) / steps;
  return {
    step: second.step,
    steps,
    loss: mean('loss'),
    seconds: mean('seconds'),
    waitedSeconds: mean('waitedSeconds'),
  };
}

const maxValidations = 500;

/**
 * Adds a result, or replaces an earlier one of the same step. If there are too many, every second one is left out, but
 * not the best.
 */
export function withValidation(validations: readonly ValidationResult[], found: ValidationResult): ValidationResult[] {
  const all = [...validations.filter(({ step }) => step < found.step), found];
  if (all.length <= maxValidations) return all;
  const best = all.findLast(({ isBest }) => isBest);
  return all.filter((each, at) => at % 2 === 0 || each === best || each === found);
}

/** The same with four digits a number, which are enough for a curve. */
export function rounded(history: History): History {
  const round = (value: number) => Number(value.toPrecision(4));
  const spans = history.spans.map((each) => ({
    ...each,
    loss: round(each.loss),
    seconds: round(each.seconds),
    waitedSeconds: round(each.waitedSeconds),
  }));
  return { ...history, spans };
}

import type { ValidationOptions } from '../program/define.ts';
import { ProgramError } from '../program/program-error.ts';

/** What decides which model is the best, and when a training ends early. */
export interface Monitor {
  /** Name of a metric. */
  metric: string;
  mode: 'min' | 'max';
  /** Ends after so many measurements without a better value; undefined: never. */
  patience?: number | undefined;
  minDelta: number;
}

const higherIsBetter = /(^|_)(accuracy|top\d+Accuracy|precision|recall|f1Score)$/;

/**
 * @param names of the metrics that are measured
 * @throws ProgramError if `monitor` is none of them, or if it is not known whether less or more is better
 */
export function monitorOf(
  { monitor: metric = 'loss', mode, patience, minDelta = 0, metrics = [] }: ValidationOptions,
  names: readonly string[],
): Monitor {
  if (!names.includes(metric)) {
    const advice = `measured are ${names.join(', ')}; add it to validation.metrics, or monitor one of these`;
    throw new ProgramError('notAProgram', `validation.monitor is ${metric}, and ${advice}`);
  }
  const lists = Array.isArray(metrics) ? [metrics] : Object.values(metrics);
  const own = lists.flat().flatMap((each) => (typeof each === 'string' ? [] : Object.keys(each)));
  const isOwn = own.some((name) => metric === name || metric.endsWith(`_${name}`));
  if (isOwn && mode === undefined) {
    const why = 'a function of the program, so that only you know whether less or more is better';
    throw new ProgramError('notAProgram', `validation.monitor is ${metric}, ${why}; add mode: 'min' or mode: 'max'`);
  }
  return { metric, mode: mode ?? (higherIsBetter.test(metric) ? 'max' : 'min'), patience, minDelta };
}

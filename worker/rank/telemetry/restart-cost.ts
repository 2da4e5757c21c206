import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import type { RestartCost } from '@hayate/crds/worker-report.ts';
import type { History } from '../../checkpoint/history.ts';

/** How far a job has got. A surviving rank 0 remembers this, and a new one learns it from the operator. */
export interface Reached {
  step: number;
  repeatedSteps: number;
  /** When training began, in milliseconds since the epoch. Later time in a queue or a suspension moves it forward. */
  trainingStartMs: number;
}

/** Undefined if the job has not trained yet. */
export function reachedIn({ reached }: Pick<WorkerConfig, 'reached'>): Reached | undefined {
  if (reached?.trainingStartMs === undefined) return undefined;
  return { step: reached.step, repeatedSteps: reached.repeatedSteps ?? 0, trainingStartMs: reached.trainingStartMs };
}

/** The timing of an attempt that has begun to train. */
export interface AttemptTiming {
  trainingStartMs: number;
  /** The training time that had led to the state from which the attempt resumed. */
  resumedSeconds: number;
  /** Covers all restarts so far. Unset in the first attempt that trains. */
  restartCost?: RestartCost;
}

/** Compares the state with which an attempt begins to train with what earlier attempts had reached. */
export function timingOf(
  reached: Reached | undefined,
  resumed: { step: number; history: History | undefined; jobUid: string },
  nowMs: number,
): AttemptTiming {
  const { step, history, jobUid } = resumed;
  const keptSeconds = history?.jobUid === jobUid ? (history.keptSeconds ?? stepSecondsOf(history)) : 0;
  if (reached === undefined) return { trainingStartMs: nowMs - 1000 * keptSeconds, resumedSeconds: keptSeconds };
  // The clocks of two nodes may differ, and the operator may not have seen the latest steps.
  const lostSeconds = Math.max(0, (nowMs - reached.trainingStartMs) / 1000 - keptSeconds);
  const repeatedSteps = reached.repeatedSteps + Math.max(0, reached.step - step);
  const trainingStartMs = nowMs - 1000 * (keptSeconds + lostSeconds);
  return { trainingStartMs, resumedSeconds: keptSeconds, restartCost: { repeatedSteps, lostSeconds } };
}

/** The training time that has led to the state at `nowMs`, with its validations and checkpoints. */
export function keptSecondsAt({ trainingStartMs, restartCost }: AttemptTiming, nowMs: number): number {
  return Math.max(0, (nowMs - trainingStartMs) / 1000 - (restartCost?.lostSeconds ?? 0));
}

/** Stands in for `keptSeconds` in a checkpoint of release 0.10 or older. */
const stepSecondsOf = ({ spans }: History): number =>
  spans.reduce((sum, { steps, seconds }) => sum + steps * seconds, 0);

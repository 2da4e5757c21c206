import type { BuildSummary } from '../../compile/summary.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { formatSeconds } from '../../format.ts';
import { StorageError } from '../../io/storage/storage-error.ts';

/** Healthy storage is assumed to write at least this fast. */
const minBytesPerSecond = 20e6;
/** A float32 weight and Adam's two moments. */
const bytesPerParameter = 12;

/** Returns how long a checkpoint write may take. The first write gets extra time, as it includes the frozen weights. */
export function overdueAfterMs(
  timeoutSeconds: number,
  built: Pick<BuildSummary, 'parameters' | 'layout'> | undefined,
  isFirst = false,
): number {
  const frozen = (isFirst && built?.layout.frozen) || [];
  const bytes = frozen.reduce(
    (sum, { shape }) => sum + 4 * elementsOf(shape),
    bytesPerParameter * (built?.parameters ?? 0),
  );
  return 1000 * (timeoutSeconds / 4 + bytes / minBytesPerSecond);
}

/** Calls `onOverdue` if a background write exceeds `limitMs` or fails with a StorageError. */
export async function watchWrite<T>(write: Promise<T>, limitMs: number, onOverdue: () => void): Promise<T> {
  const timer = setTimeout(onOverdue, limitMs);
  try {
    return await write;
  } catch (error) {
    if (error instanceof StorageError) onOverdue();
    throw error;
  } finally {
    clearTimeout(timer);
  }
}

export interface StopTimes {
  graceSeconds: number;
  stepSeconds: number;
  microBatches: number;
  /** How long the latest checkpoint took to write, or 0 if none has been written. */
  writeSeconds: number;
  /** The time after which a periodic checkpoint is due. */
  intervalSeconds: number;
}

/**
 * The host enqueues passes ahead of the GPU. When a stop is requested, the GPU may therefore have this many passes left
 * of one step, and the host may already have begun the next step.
 */
const queuedPasses = 2;
/** A short grace period causes a warning only if stopping the job could lose more training time than this. */
const maxLostSeconds = 600;

/** Returns a warning if the grace period is too short for a final checkpoint, and a stop would lose much training. */
export function gracePeriodProblem(times: StopTimes): string | undefined {
  const { graceSeconds, stepSeconds, microBatches, writeSeconds, intervalSeconds } = times;
  const stopSeconds = ((queuedPasses + microBatches) * stepSeconds) / microBatches + writeSeconds;
  // A checkpoint that is due waits for the end of the running step.
  const lostSeconds = Math.ceil(intervalSeconds / stepSeconds) * stepSeconds;
  if (stopSeconds <= graceSeconds || lostSeconds <= maxLostSeconds) return undefined;
  const canSaveOften = stepSeconds <= maxLostSeconds;
  return (
    `stopping with a checkpoint takes ${formatSeconds(stopSeconds)} or more, but the grace period is ` +
    `${formatSeconds(graceSeconds)}, so a preemption or a resize may lose ${formatSeconds(lostSeconds)} of training; ` +
    `raise terminationGracePeriodSeconds in workers.template${canSaveOften ? ', or lower checkpoint.everySeconds' : ''}`
  );
}

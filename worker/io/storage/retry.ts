import { setTimeout as sleep } from 'node:timers/promises';

/** Rejects with `ETIMEDOUT` if `operation` takes longer than `timeoutMs()`. The timeout may change during the wait. */
export async function enforceDeadline<T>(operation: Promise<T>, timeoutMs: () => number): Promise<T> {
  const expired = Promise.withResolvers<never>();
  let waitedMs = 0;
  let timer: NodeJS.Timeout | undefined;
  // Count the time in ticks of at most a second, so that a pause of the process (SIGSTOP) counts as only one tick. A
  // single long timer would fire right after the pause, and report a false storage timeout.
  const tick = () => {
    const intervalMs = Math.min(timeoutMs() - waitedMs, 1000);
    if (intervalMs <= 0) {
      const message = `no response within ${Math.round(waitedMs) / 1000} s`;
      return expired.reject(Object.assign(new Error(message), { code: 'ETIMEDOUT' }));
    }
    waitedMs += intervalMs;
    timer = setTimeout(tick, intervalMs);
  };
  tick();
  try {
    return await Promise.race([operation, expired.promise]);
  } finally {
    clearTimeout(timer);
  }
}

interface RetryRules {
  /** @param failures the number of failures so far, including `error` */
  shouldRetry: (error: Error, failures: number, elapsedMs: number) => boolean;
  /** Default: exponential backoff from 0.1 s to 2 s. */
  waitMs?: (error: Error, failures: number) => number;
  /** Called before each wait. */
  onRetry: (error: Error, failures: number, waitMs: number) => void;
}

/** Calls `operation` until it succeeds, or until `rules` give up. Then it throws the last error. */
export async function withRetries<T>(operation: () => Promise<T>, rules: RetryRules): Promise<T> {
  const startMs = performance.now();
  for (let failures = 1; ; failures++) {
    try {
      return await operation();
    } catch (thrown) {
      const error = thrown as Error;
      if (!rules.shouldRetry(error, failures, performance.now() - startMs)) throw error;
      const waitMs = rules.waitMs?.(error, failures) ?? Math.min(50 * 2 ** failures, 2000);
      rules.onRetry(error, failures, waitMs);
      await sleep(waitMs);
    }
  }
}

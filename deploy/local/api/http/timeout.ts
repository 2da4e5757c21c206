import { createContext, Script } from 'node:vm';
import { timedOut } from '../errors.ts';

// A vm script's timeout also interrupts the functions it calls, which gives synchronous code a timeout.
const script = new Script('work()');
const context: { work?: () => unknown } = createContext({});

/**
 * Runs `work` and throws 504 after `limitMs`, because the API server shares its thread with the operator and the
 * kubelet. The timeout is wall-clock time, so if the thread was starved of CPU, `work` is retried with twice the
 * timeout.
 * @param work may be interrupted at any point, so it must have no side effects
 * @param attempt wraps each try
 */
export function withTimeout<T>(limitMs: number, work: () => T, attempt: (run: () => T) => T = (run) => run()): T {
  const startMs = cpuTimeMs();
  for (let timeout = limitMs; ; timeout *= 2) {
    try {
      return attempt(() => runFor(timeout, work));
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ERR_SCRIPT_EXECUTION_TIMEOUT') throw error;
      // The timeout is genuine if the thread ran for at least half of the limit. Otherwise it was starved of CPU.
      if (cpuTimeMs() - startMs >= limitMs / 2) throw timedOut(limitMs);
    }
  }
}

function runFor<T>(timeout: number, work: () => T): T {
  context.work = work;
  try {
    return script.runInContext(context, { timeout, displayErrors: false }) as T;
  } finally {
    delete context.work;
  }
}

/** CPU time of this thread. */
function cpuTimeMs(): number {
  const { user, system } = process.threadCpuUsage();
  return (user + system) / 1000;
}

import { defaultStorageTimeoutSeconds } from '@hayate/crds/checkpoint.ts';
import { openStorage } from '../../io/storage/open-storage.ts';
import type { Storage } from '../../io/storage/storage.ts';
import type { Context } from '../context.ts';

/** The storage with the job's timeout. After SIGTERM, it waits for at least the pod's grace period. */
export function jobStorage({ config, stopping, log }: Pick<Context, 'config' | 'stopping' | 'log'>): Storage {
  const { timeoutSeconds = defaultStorageTimeoutSeconds } = config.checkpoint;
  return openStorage({
    timeoutMs: () => Math.max(1000 * timeoutSeconds, stopping.aborted ? gracePeriodMs(config) : 0),
    onRetry: (message) => log.warn(message),
  });
}

/** The default is that of Kubernetes. The limit is that of setTimeout. */
export function gracePeriodMs({ gracePeriodSeconds = 30 }: Context['config']): number {
  return Math.min(1000 * gracePeriodSeconds, 2 ** 31 - 1);
}

import { defaultStorageTimeoutSeconds } from '@hayate/crds/checkpoint.ts';
import { joinLocation } from '../../io/storage/location.ts';
import { openStorage } from '../../io/storage/open-storage.ts';
import { S3Error } from '../../io/storage/s3-client.ts';
import type { Storage } from '../../io/storage/storage.ts';
import type { Context } from '../context.ts';

/**
 * The storage with the job's timeout. After SIGTERM, it waits for at least the pod's grace period. Unless the job sets
 * a timeout, it outlasts an outage of S3, since an exit would give up the node and the steps since the last checkpoint.
 */
export function jobStorage(context: Pick<Context, 'config' | 'stopping' | 'log' | 'outages'>): Storage {
  const { config, stopping, log, outages } = context;
  const { timeoutSeconds } = config.checkpoint;
  // Peers notice a broken pod network. A worker without peers tells that from an outage by the operator's polls.
  const isConnected = () =>
    config.worldSize > config.processesPerWorker || config.rank > 0 || outages?.isPolled === true;
  return openStorage({
    timeoutMs: () =>
      Math.max(1000 * (timeoutSeconds ?? defaultStorageTimeoutSeconds), stopping.aborted ? gracePeriodMs(config) : 0),
    onRetry: (message) => log.warn(message),
    outlastsOutage: () => timeoutSeconds === undefined && !stopping.aborted && isConnected(),
    onOutcome: (problem) => outages?.record('Storage', problem),
  });
}

const probeTimeoutMs = 4000;
const probeStorage = openStorage({ timeoutMs: () => probeTimeoutMs });

/** Whether the S3 endpoint of `directory` answers, even with a refusal. */
export function reachesStorage(directory: string): Promise<boolean> {
  const isRefusal = (error: unknown) => error instanceof S3Error && !error.isTransient;
  return probeStorage.stat(joinLocation(directory, 'probe')).then(() => true, isRefusal);
}

/** The default is that of Kubernetes. The limit is that of setTimeout. */
export function gracePeriodMs({ gracePeriodSeconds = 30 }: Context['config']): number {
  return Math.min(1000 * gracePeriodSeconds, 2 ** 31 - 1);
}

import { defaultStorageTimeoutSeconds } from '@hayate/crds/checkpoint.ts';
import { joinLocation } from '../../io/storage/location.ts';
import { openStorage } from '../../io/storage/open-storage.ts';
import { S3Error } from '../../io/storage/s3-client.ts';
import type { Storage } from '../../io/storage/storage.ts';
import type { Context } from '../context.ts';

/**
 * Opens the job's storage. After SIGTERM, the request timeout is at least the pod's grace period. Unless the job sets a
 * timeout, requests retry until an S3 outage ends, since exiting would lose the node and all unsaved steps.
 */
export function jobStorage(context: Pick<Context, 'config' | 'stopping' | 'log' | 'outages'>): Storage {
  const { config, stopping, log, outages } = context;
  const { timeoutSeconds } = config.checkpoint;
  // Wait out an outage only if the pod's own network works. A worker with peers can assume so, because the peers would
  // report it as lost. A job's only worker knows so from the operator's polls.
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

/** The pod's grace period, 30 s by default as in Kubernetes, capped at the longest delay that setTimeout accepts. */
export function gracePeriodMs({ gracePeriodSeconds = 30 }: Context['config']): number {
  return Math.min(1000 * gracePeriodSeconds, 2 ** 31 - 1);
}

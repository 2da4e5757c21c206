import { defaultStorageTimeoutSeconds } from '@hayate/crds/checkpoint.ts';
import { joinLocation } from '../../io/storage/location.ts';
import { openStorage } from '../../io/storage/open-storage.ts';
import { S3Error } from '../../io/storage/s3-client.ts';
import type { Storage } from '../../io/storage/storage.ts';
import type { Context } from '../context.ts';

/**
 * Opens the job's storage. If the job sets no timeout, requests are retried until an S3 outage ends. Exiting instead
 * would give up the job's Kubernetes node and lose all unsaved steps. After SIGTERM, the request timeout is at least
 * the pod's grace period.
 */
export function jobStorage(context: Pick<Context, 'config' | 'stopping' | 'log' | 'outages'>): Storage {
  const { config, stopping, log, outages } = context;
  const { timeoutSeconds } = config.checkpoint;
  // Wait for a storage outage to end only if this pod's own network works. If the job has several workers, assume that
  // the network works, because the other workers would report a disconnected worker as lost. If the job has one worker,
  // require that the operator has recently polled this pod.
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

const impatientStorage = openStorage({ timeoutMs: () => 4000 });

/** Whether the S3 endpoint of `directory` answers. A refusal, such as access denied, counts as an answer. */
export function reachesStorage(directory: string): Promise<boolean> {
  // Without a status, the request has not reached S3. For example, the node's credentials agent may be down.
  const isRefusal = (error: unknown) => error instanceof S3Error && !error.isTransient && error.status !== undefined;
  return impatientStorage.stat(joinLocation(directory, 'reachable')).then(() => true, isRefusal);
}

/** Returns the pod's grace period, which defaults to 30 s as in Kubernetes. It is capped at setTimeout's maximum. */
export function gracePeriodMs({ gracePeriodSeconds = 30 }: Context['config']): number {
  return Math.min(1000 * gracePeriodSeconds, 2 ** 31 - 1);
}

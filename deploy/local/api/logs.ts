import type { Pod } from '@hayate/operator/kube/core.ts';
import { badRequest, StatusError } from './errors.ts';
import { booleanParameter, integerParameter } from './http/request.ts';
import type { KubeObject } from './kinds/object.ts';

/** Mirrors Kubernetes' PodLogOptions. */
export interface LogOptions {
  follow: boolean;
  timestamps: boolean;
  tailLines?: number;
  /** Lines before this time are omitted. In milliseconds since 1970. */
  sinceMs?: number;
  limitBytes?: number;
  signal: AbortSignal;
}

/** Provides the logs of pods. The local kubelet implements this interface. */
export interface LogSource {
  /** Streams a pod's log. If this method throws, the client receives the error message. */
  open(pod: { namespace: string; name: string; uid: string }, options: LogOptions): LogChunks | Promise<LogChunks>;
}

export type LogChunks = AsyncIterable<string | Uint8Array>;

export function logOptions(pod: KubeObject, query: URLSearchParams, now: Date, signal: AbortSignal): LogOptions {
  refuseWithoutLog(pod as unknown as Pod, query);
  const tailLines = integerParameter(query, 'tailLines');
  const sinceSeconds = integerParameter(query, 'sinceSeconds', 1);
  const sinceTime = query.get('sinceTime');
  const relativeMs = sinceSeconds === undefined ? undefined : now.getTime() - sinceSeconds * 1000;
  const sinceMs = sinceTime === null ? relativeMs : Date.parse(sinceTime);
  if (sinceMs !== undefined && Number.isNaN(sinceMs)) throw badRequest(`sinceTime is not a time: ${sinceTime}`);
  const limitBytes = integerParameter(query, 'limitBytes', 1);
  return {
    follow: booleanParameter(query, 'follow'),
    timestamps: booleanParameter(query, 'timestamps'),
    ...(tailLines === undefined ? {} : { tailLines }),
    ...(sinceMs === undefined ? {} : { sinceMs }),
    ...(limitBytes === undefined ? {} : { limitBytes }),
    signal,
  };
}

/** Throws 400 unless the log exists. The local kubelet runs only a pod's first container, and never restarts it. */
function refuseWithoutLog({ metadata, spec, status }: Pod, query: URLSearchParams): void {
  const first = spec.containers[0]?.name;
  const asked = query.get('container') || first;
  const container = `container "${asked}" in pod "${metadata.name}"`;
  if (asked !== first) throw badRequest(`${container} has no log: only the first container runs on a local cluster`);
  if (booleanParameter(query, 'previous')) throw badRequest(`previous terminated ${container} not found`);
  const { running, terminated, waiting } = status?.containerStatuses?.[0]?.state ?? {};
  if ((running ?? terminated) === undefined)
    throw badRequest(`${container} is waiting to start: ${waiting?.reason ?? 'ContainerCreating'}`);
}

/** Throws 400 if the source rejects the request, or 503 if no kubelet is running. */
export async function openLog(source: LogSource | undefined, pod: KubeObject, options: LogOptions): Promise<LogChunks> {
  if (source === undefined) {
    throw new StatusError(503, 'ServiceUnavailable', 'no kubelet runs beside this API server, so there are no logs');
  }
  const { namespace = '', name, uid = '' } = pod.metadata;
  try {
    return await source.open({ namespace, name, uid }, options);
  } catch (error) {
    if (error instanceof StatusError) throw error;
    throw badRequest(error instanceof Error ? error.message : String(error));
  }
}

/** The log as bytes, at most `limitBytes` of it. */
export async function* logBytes(log: LogChunks, { limitBytes = Infinity }: LogOptions): AsyncGenerator<Uint8Array> {
  let left = limitBytes;
  for await (const chunk of log) {
    const bytes = Buffer.from(chunk);
    yield bytes.subarray(0, left);
    left -= bytes.length;
    if (left <= 0) return;
  }
}

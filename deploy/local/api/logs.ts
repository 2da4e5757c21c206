import { badRequest, StatusError } from './errors.ts';
import { booleanParameter, integerParameter } from './http/request.ts';
import { isObject, type JsonObject, type KubeObject } from './kinds/object.ts';

/** Mirrors Kubernetes' PodLogOptions. */
export interface LogOptions {
  container: string;
  /** Stream until the container exits or the client disconnects. */
  follow: boolean;
  /** The log of the container's previous run. */
  previous: boolean;
  /** Prefix each line with its timestamp. */
  timestamps: boolean;
  /** Only this many lines from the end. */
  tailLines?: number;
  /** Only lines from this Unix time on. */
  sinceMs?: number;
  /** At most this many bytes. */
  limitBytes?: number;
  /** Aborts when the client disconnects. */
  signal: AbortSignal;
}

/** Implemented by the kubelet. */
export interface LogSource {
  /** Streams the log. If it throws, the client receives the error message. */
  open(pod: { namespace: string; name: string; uid: string }, options: LogOptions): LogChunks | Promise<LogChunks>;
}

export type LogChunks = AsyncIterable<string | Uint8Array>;

/** Parses a log request and selects the container. Throws 400 if that container has no log. */
export function logOptions(pod: KubeObject, query: URLSearchParams, now: Date, signal: AbortSignal): LogOptions {
  const container = chosenContainer(pod, query.get('container') ?? '');
  const tailLines = integerParameter(query, 'tailLines');
  const sinceSeconds = integerParameter(query, 'sinceSeconds', 1);
  const sinceTime = query.get('sinceTime');
  const sinceMs =
    sinceTime !== null
      ? Date.parse(sinceTime)
      : sinceSeconds === undefined
        ? undefined
        : now.getTime() - sinceSeconds * 1000;
  if (sinceMs !== undefined && Number.isNaN(sinceMs)) throw badRequest(`sinceTime is not a time: ${sinceTime}`);
  const limitBytes = integerParameter(query, 'limitBytes', 1);
  const previous = booleanParameter(query, 'previous');
  refuseWithoutLog(pod, container, previous);
  return {
    container,
    follow: booleanParameter(query, 'follow'),
    previous,
    timestamps: booleanParameter(query, 'timestamps'),
    ...(tailLines === undefined ? {} : { tailLines }),
    ...(sinceMs === undefined ? {} : { sinceMs }),
    ...(limitBytes === undefined ? {} : { limitBytes }),
    signal,
  };
}

function namesOf(pod: KubeObject, list: 'containers' | 'initContainers'): string[] {
  const spec = isObject(pod['spec']) ? pod['spec'] : {};
  const containers = spec[list];
  return Array.isArray(containers)
    ? containers.filter(isObject).map((c) => (typeof c['name'] === 'string' ? c['name'] : ''))
    : [];
}

function chosenContainer(pod: KubeObject, asked: string): string {
  const { name } = pod.metadata;
  const all = namesOf(pod, 'containers');
  if (asked !== '') {
    if (all.includes(asked) || namesOf(pod, 'initContainers').includes(asked)) return asked;
    throw badRequest(`container ${asked} is not valid for pod ${name}`);
  }
  if (all.length > 1) {
    throw badRequest(`a container name must be specified for pod ${name}, choose one of: [${all.join(' ')}]`);
  }
  return all[0] ?? '';
}

function refuseWithoutLog(pod: KubeObject, container: string, previous: boolean): void {
  const { name } = pod.metadata;
  const state = statusOf(pod, container);
  const lastState = isObject(state?.['lastState']) ? state['lastState'] : {};
  if (previous && lastState['terminated'] === undefined) {
    throw badRequest(`previous terminated container "${container}" in pod "${name}" not found`);
  }
  if (previous) return;
  const current = isObject(state?.['state']) ? state['state'] : {};
  if (current['running'] !== undefined || current['terminated'] !== undefined || lastState['terminated'] !== undefined)
    return;
  const waiting = isObject(current['waiting']) ? current['waiting']['reason'] : undefined;
  const why = typeof waiting === 'string' ? waiting : 'ContainerCreating';
  throw badRequest(`container "${container}" in pod "${name}" is waiting to start: ${why}`);
}

function statusOf(pod: KubeObject, container: string): JsonObject | undefined {
  const status = isObject(pod['status']) ? pod['status'] : {};
  const lists = [status['containerStatuses'], status['initContainerStatuses']];
  return lists
    .flatMap((list) => (Array.isArray(list) ? list : []))
    .filter(isObject)
    .find((entry) => entry['name'] === container);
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

import { setTimeout as sleep } from 'node:timers/promises';
import { defaultWorkerName } from '@hayate/crds/pod-template.ts';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { type LoggedValidation, loggedValidation } from '@hayate/crds/worker-config.ts';
import type { KubeClient } from '@hayate/operator/kube/client.ts';
import { ApiError } from '@hayate/operator/kube/errors.ts';

/** A line of a worker's log. Its own lines are JSON, so any other is output of the program or of a library. */
export type LogLine =
  | { kind: 'output'; text: string }
  | { kind: 'validation'; validation: LoggedValidation }
  | { kind: 'other' };

export function parseLogLine(text: string): LogLine {
  const entry = jsonOf(text);
  if (typeof entry?.level !== 'number' || typeof entry.time !== 'string') return { kind: 'output', text };
  const validation = loggedValidation.safeParse(entry.validation).data;
  return validation ? { kind: 'validation', validation } : { kind: 'other' };
}

function jsonOf(text: string): Partial<Record<'level' | 'time' | 'validation', unknown>> | null {
  try {
    return JSON.parse(text) as object | null;
  } catch {
    return null;
  }
}

export const workerContainer = ({ spec }: TrainingJob) =>
  spec.workers.template?.spec?.containers?.[0]?.name ?? defaultWorkerName;

const retryMs = 200;
/** The stream of a container that has exited ends by itself, unless its node is unreachable. */
const drainMs = 3000;

/** Streams the log of one pod, from when its container starts until it exits. */
export class WorkerLog {
  readonly pod: string;
  /** Whether lines arrive. Otherwise the container has not started, or the user may not read its log. */
  isStreaming = false;
  readonly #closing = new AbortController();
  readonly #closed = new AbortController();
  readonly #ended: Promise<void>;

  constructor(client: Pick<KubeClient, 'followLog'>, job: TrainingJob, pod: string, onLine: (line: LogLine) => void) {
    this.pod = pod;
    const read = async () => {
      for await (const text of client.followLog(
        job.metadata.namespace,
        pod,
        workerContainer(job),
        this.#closed.signal,
      )) {
        this.isStreaming = true;
        onLine(parseLogLine(text));
      }
    };
    this.#ended = this.#retry(read).finally(() => (this.isStreaming = false));
  }

  /** Waits for the remaining lines of a pod that has exited, unless `signal` has aborted. */
  async close(signal: AbortSignal): Promise<void> {
    this.#closing.abort();
    const either = AbortSignal.any([signal, this.#closed.signal]);
    await Promise.race([this.#ended, sleep(drainMs, undefined, { signal: either }).catch(() => {})]);
    this.#closed.abort();
  }

  async #retry(read: () => Promise<void>): Promise<void> {
    for (let delayMs = retryMs; ; delayMs = Math.min(1.5 * delayMs, 10 * retryMs)) {
      const isLast = this.#closing.signal.aborted;
      const error = await read().catch((cause: unknown) => cause);
      const isDenied = error instanceof ApiError && [401, 403].includes(error.code);
      if (this.isStreaming || isDenied || isLast) return;
      await sleep(delayMs, undefined, { signal: this.#closing.signal }).catch(() => {});
    }
  }
}

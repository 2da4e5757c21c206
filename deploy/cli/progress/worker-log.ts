import { setTimeout as sleep } from 'node:timers/promises';
import { parseOptional } from '@hayate/crds/optional-input.ts';
import { defaultWorkerName } from '@hayate/crds/pod-template.ts';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { type LoggedValidation, loggedValidation } from '@hayate/crds/worker-report.ts';
import type { KubeClient } from '@hayate/operator/kube/client.ts';
import { ApiError } from '@hayate/operator/kube/errors.ts';

/** A line of a worker's log. The worker's own lines are JSON; any other line comes from the program or a library. */
export type LogLine =
  | { kind: 'output'; text: string }
  | { kind: 'validation'; validation: LoggedValidation }
  /** The user lacks permission to read the log. */
  | { kind: 'denied' }
  | { kind: 'other' };

function parseLogLine(text: string): LogLine {
  const entry = jsonOf(text);
  if (typeof entry?.level !== 'number' || typeof entry.time !== 'string') return { kind: 'output', text };
  const validation = loggedValidation.safeParse(entry.validation).data;
  return validation ? { kind: 'validation', validation } : { kind: 'other' };
}

const jsonOf = (text: string): Partial<Record<'level' | 'time' | 'validation', unknown>> | null =>
  parseOptional(text) ?? null;

export const workerContainer = ({ spec }: TrainingJob) =>
  spec.workers.template?.spec?.containers?.[0]?.name ?? defaultWorkerName;

const retryMs = 200;
/** The longest time that `close` waits for the last lines. If the node is unreachable, the stream never ends. */
const drainMs = 3000;

/**
 * Streams the log of one pod, from the start of its container until `close` is called. A load balancer or an API server
 * restart can cut the stream in a way that looks like a normal end. The stream is therefore reopened whenever it ends.
 */
export class WorkerLog {
  readonly pod: string;
  /** False until the container has started, and whenever its log cannot be read. */
  isStreaming = false;
  readonly #closing = new AbortController();
  readonly #closed = new AbortController();
  readonly #open: (sinceTime: string | undefined) => AsyncIterable<string>;
  readonly #onLine: (line: LogLine) => void;
  readonly #ended: Promise<void>;
  /** The timestamp of the last line that was read, and the number of lines with that timestamp. */
  #last: { time: string; lines: number } | undefined;

  constructor(client: Pick<KubeClient, 'followLog'>, job: TrainingJob, pod: string, onLine: (line: LogLine) => void) {
    this.pod = pod;
    const container = workerContainer(job);
    this.#open = (sinceTime) =>
      client.followLog(job.metadata.namespace, pod, { container, sinceTime }, this.#closed.signal);
    this.#onLine = onLine;
    this.#ended = this.#follow().finally(() => (this.isStreaming = false));
  }

  /** Waits briefly for the pod's last lines, and then stops following the log. Aborting `signal` ends the wait. */
  async close(signal: AbortSignal): Promise<void> {
    this.#closing.abort();
    const either = AbortSignal.any([signal, this.#closed.signal]);
    await Promise.race([this.#ended, sleep(drainMs, undefined, { signal: either }).catch(() => {})]);
    this.#closed.abort();
  }

  async #follow(): Promise<void> {
    for (let delayMs = retryMs; ; delayMs = Math.min(1.5 * delayMs, 10 * retryMs)) {
      const isLast = this.#closing.signal.aborted;
      const error = await this.#read().catch((cause: unknown) => cause);
      if (error instanceof ApiError) {
        if (error.code === 403) return this.#onLine({ kind: 'denied' });
        this.isStreaming = false;
      }
      if (isLast) return;
      await sleep(delayMs, undefined, { signal: this.#closing.signal }).catch(() => {});
    }
  }

  /**
   * Resumes the log at the timestamp of the last line that was read. The server rounds that timestamp down, and so
   * sends some lines again. This method skips the repeated lines.
   */
  async #read(): Promise<void> {
    let shown = this.#last && { ...this.#last };
    for await (const line of this.#open(shown?.time)) {
      this.isStreaming = true;
      // Timestamps have a fixed width, so they can be compared as text.
      const time = line.split(' ', 1)[0]!;
      if (shown && (time < shown.time || (time === shown.time && shown.lines-- > 0))) continue;
      shown = undefined;
      if (time === this.#last?.time) this.#last.lines++;
      // Skip lines without a timestamp. They are the kubelet's own errors, and not part of the log.
      else if (!Number.isNaN(Date.parse(time))) this.#last = { time, lines: 1 };
      else continue;
      this.#onLine(parseLogLine(line.slice(time.length + 1)));
    }
  }
}

import { isIPv6 } from 'node:net';
import { type WorkerReport, workerReport } from '@hayate/crds/worker-config.ts';
import type { Clock } from '../../kube/clock.ts';
import type { Pod } from '../../kube/core.ts';
import { controllerOf } from '../../kube/object.ts';
import type { ReportSource } from '../decision.ts';
import { attemptOf, indexOf, terminationMessageOf } from '../restart.ts';

export interface ReportReaderOptions {
  clock: Clock;
  /** Called after every new report of a job. */
  onReport: (key: string) => void;
}

interface Followed {
  source: ReportSource | undefined;
  newest: WorkerReport | undefined;
  cancel: () => void;
}

const everyMs = 5000;
/** With many jobs each is asked less often: at most 200 requests a second, and every 15 s at the latest. */
const spreadMs = 5;
const slowestMs = 15_000;
const timeoutMs = 2000;
const maxBytes = 64 * 1024;

/**
 * Has the newest report of rank 0 of every job: from `GET /status` while it runs, and from its termination message when it has ended.
 * Reports of another job or attempt are ignored. The newest one is kept until the job is forgotten, since a finished worker no longer
 * answers.
 */
export class ReportReader {
  readonly #options: ReportReaderOptions;
  readonly #followed = new Map<string, Followed>();

  constructor(options: ReportReaderOptions) {
    this.#options = options;
  }

  newest(key: string): WorkerReport | undefined {
    return this.#followed.get(key)?.newest;
  }

  /** Reads reports from `source` from now on. Undefined = there is none now, but the newest report is kept. */
  follow(key: string, source: ReportSource | undefined): void {
    const known = this.#followed.get(key);
    if (isSame(known?.source, source)) return;
    known?.cancel();
    const followed: Followed = { source, newest: known?.newest, cancel: () => undefined };
    this.#followed.set(key, followed);
    if (source !== undefined)
      followed.cancel = this.#options.clock.after(0, () => void this.#ask(key, followed, source));
  }

  /**
   * Takes the last report out of a pod that has ended. Call it for every change of a pod, its deletion too: the pod of
   * a suspended job is gone before a reconcile looks for it.
   */
  hear(key: string, pod: Pod): void {
    const source = { uid: controllerOf(pod)?.uid ?? '', attempt: attemptOf(pod) };
    const report = indexOf(pod) === 0 ? believe(terminationMessageOf(pod)?.report, source) : undefined;
    const known = this.#followed.get(key);
    const newest = known?.newest?.job;
    if (report === undefined || (newest?.uid === source.uid && newest.attempt > source.attempt)) return;
    // The worker has ended. A /status answer that is still on its way is older than this report.
    known?.cancel();
    this.#followed.set(key, { source: known?.source, newest: report, cancel: () => undefined });
  }

  forget(key: string): void {
    this.#followed.get(key)?.cancel();
    this.#followed.delete(key);
  }

  close(): void {
    for (const key of this.#followed.keys()) this.forget(key);
  }

  async #ask(key: string, followed: Followed, source: ReportSource): Promise<void> {
    const report = await readReport(source);
    if (this.#followed.get(key) !== followed) return;
    const delayMs = Math.min(slowestMs, Math.max(everyMs, this.#followed.size * spreadMs));
    followed.cancel = this.#options.clock.after(delayMs, () => void this.#ask(key, followed, source));
    if (report === undefined) return;
    followed.newest = report;
    this.#options.onReport(key);
  }
}

function isSame(left: ReportSource | undefined, right: ReportSource | undefined): boolean {
  return (
    left?.uid === right?.uid &&
    left?.attempt === right?.attempt &&
    left?.address === right?.address &&
    left?.port === right?.port
  );
}

/** One report, or undefined when nobody answers, or the answer is not a report of this job's attempt. */
async function readReport(source: ReportSource): Promise<WorkerReport | undefined> {
  const host = isIPv6(source.address) ? `[${source.address}]` : source.address;
  try {
    const answer = await fetch(`http://${host}:${source.port}/status`, {
      signal: AbortSignal.timeout(timeoutMs),
      redirect: 'error',
    });
    const text = await readBounded(answer);
    return answer.ok && text !== undefined ? believe(JSON.parse(text), source) : undefined;
  } catch {
    // A worker that starts or ends does not answer; its pod tells the rest.
    return undefined;
  }
}

async function readBounded(answer: Response): Promise<string | undefined> {
  const decoder = new TextDecoder();
  let text = '';
  for await (const chunk of answer.body ?? []) {
    text += decoder.decode(chunk, { stream: true });
    if (text.length > maxBytes) return undefined;
  }
  return text;
}

/** Parses a report; undefined if it is of another job or another attempt, or names an impossible step. */
export function believe(raw: unknown, source: Pick<ReportSource, 'uid' | 'attempt'>): WorkerReport | undefined {
  const { data } = workerReport.safeParse(raw);
  if (data === undefined || data.job.uid !== source.uid || data.job.attempt !== source.attempt) return undefined;
  return data.step >= 0 && data.step <= data.totalSteps ? data : undefined;
}

import { isDeepStrictEqual } from 'node:util';
import { statusPath } from '@hayate/crds/credentials.ts';
import { parseOptional } from '@hayate/crds/optional-input.ts';
import { requestTelemetry } from '@hayate/crds/telemetry-request.ts';
import { isOfStartup, type WorkerReport, workerReport } from '@hayate/crds/worker-report.ts';
import type { Clock } from '../../kube/clock.ts';
import type { Pod } from '../../kube/core.ts';
import { controllerOf } from '../../kube/object.ts';
import type { ReportSource } from '../decision.ts';
import { terminationMessageOf, workerState } from '../failure/diagnosis.ts';
import type { Poll, PollAnswer } from '../failure/poll-answers.ts';
import { attemptOf, indexOf } from '../worker-pod.ts';

export interface ReportReaderOptions {
  clock: Clock;
  /** Called when a poll brings a new report from rank 0, or when any worker's answer has changed. */
  onReport: (key: string) => void;
}

interface Followed {
  source: ReportSource | undefined;
  latest: WorkerReport | undefined;
  poll?: Poll | undefined;
  /** The pods that did not answer the last poll. */
  missed?: ReadonlySet<string> | undefined;
  cancel: () => void;
}

const minPollMs = 5000;
/**
 * The polling interval grows with the number of jobs, by this many milliseconds per job. For example, 2,000 jobs are
 * each polled every 10 s. The operator thus polls about 200 jobs per second at most, until `maxPollMs` is reached.
 */
const pollMsPerJob = 5;
const maxPollMs = 15_000;
const timeoutMs = 2000;
const maxBytes = 64 * 1024;

/**
 * Tracks the latest report of each job's rank 0. While rank 0 runs, its reports are polled with `GET /status`. After it
 * exits, its last report is read from the pod's termination message. A finished worker no longer responds, so the
 * latest report is kept until `forget` is called. If rank 0 is not training or has trouble saving, other workers
 * are polled too.
 */
export class ReportReader {
  readonly #options: ReportReaderOptions;
  readonly #followed = new Map<string, Followed>();
  readonly #successes = new Map<string, { uid: string; attempt: number }>();

  constructor(options: ReportReaderOptions) {
    this.#options = options;
  }

  latest(key: string): WorkerReport | undefined {
    return this.#followed.get(key)?.latest;
  }

  poll(key: string): Poll | undefined {
    return this.#followed.get(key)?.poll;
  }

  /** The job uid and the attempt in which rank 0 last exited with code 0. */
  success(key: string): { uid: string; attempt: number } | undefined {
    return this.#successes.get(key);
  }

  /** Starts polling the workers in `source`. If `source` is undefined, stops polling but keeps the latest report. */
  follow(key: string, source: ReportSource | undefined): void {
    const known = this.#followed.get(key);
    if (isDeepStrictEqual(known?.source, source)) return;
    known?.cancel();
    const followed: Followed = { latest: undefined, ...known, source, cancel: () => undefined };
    this.#followed.set(key, followed);
    if (source !== undefined)
      followed.cancel = this.#options.clock.after(0, () => void this.#ask(key, followed, source));
  }

  /**
   * Records the last report of a terminated pod. Call it on every pod event, including deletion: the pod of a suspended
   * job may be gone before the next reconcile.
   */
  observePod(key: string, pod: Pod): void {
    if (indexOf(pod) !== 0) return;
    const uid = controllerOf(pod)?.uid ?? '';
    if (workerState(pod, 0).kind === 'succeeded') this.#successes.set(key, { uid, attempt: attemptOf(pod) });
    const last = terminationMessageOf(pod)?.report;
    // A pod can survive a job restart. Its metadata then names an old attempt, so prefer the attempt in its report.
    const source = { uid, attempt: Math.max(attemptOf(pod), last?.job.attempt ?? 0) };
    const report = last && parseReport(last, source);
    const known = this.#followed.get(key);
    const latest = known?.latest?.job;
    if (report === undefined || (latest?.uid === source.uid && latest.attempt > source.attempt)) return;
    // The deletion of an old pod can arrive after its replacement has started. Keep polling the replacement, or the
    // operator would not notice if the new attempt cannot connect.
    if (known?.source !== undefined && known.source.workers[0]?.pod !== pod.metadata.name) {
      known.latest = report;
      return;
    }
    // Cancel polling. The worker has exited, so any /status response in flight is older than this report.
    known?.cancel();
    this.#followed.set(key, { source: undefined, ...known, latest: report, cancel: () => undefined });
  }

  forget(key: string): void {
    this.#followed.get(key)?.cancel();
    this.#followed.delete(key);
    this.#successes.delete(key);
  }

  close(): void {
    for (const key of this.#followed.keys()) this.forget(key);
  }

  async #ask(key: string, followed: Followed, source: ReportSource): Promise<void> {
    const [rank0, ...others] = source.workers as [Worker, ...Worker[]];
    const first = await askWorker(rank0, source);
    const report = first.report && parseReport(first.report, source);
    const isTraining = report !== undefined && !isOfStartup(report) && source.isStarting !== true;
    // Every rank of a sharded job writes to the storage, so any worker may be the cause of a late checkpoint. A large
    // checkpoint is overdue only after hours, so the other workers are polled for as long as it is being written.
    const isSaving = report?.saving !== undefined || report?.overdueCheckpointStep !== undefined;
    const isHealthy = isTraining && !isSaving && report.outage?.service !== 'Storage';
    const polled = isHealthy ? [] : others;
    const answers = [first, ...(await Promise.all(polled.map((each) => askWorker(each, source))))];
    if (this.#followed.get(key) !== followed) return;
    const delayMs = Math.min(maxPollMs, Math.max(minPollMs, this.#followed.size * pollMsPerJob));
    followed.cancel = this.#options.clock.after(delayMs, () => void this.#ask(key, followed, source));

    const pollAnswers = answers.map((answer) => pollAnswerOf(answer, followed));
    const poll = { uid: source.uid, attempt: source.attempt, pollAnswers };
    const isNewPoll = !isDeepStrictEqual(poll, followed.poll);
    followed.poll = poll;
    followed.missed = new Set(answers.flatMap(({ pod, hasAnswered }) => (hasAnswered ? [] : pod)));
    const isAccepted = report !== undefined && (source.isStarting !== true || isOfStartup(report));
    if (isAccepted) followed.latest = report;
    if (isAccepted || isNewPoll) this.#options.onReport(key);
  }
}

type Worker = ReportSource['workers'][number];

/** The result of polling a worker. A 404 is an answer without a report: the worker has nothing to report yet. */
interface Answer {
  pod: string;
  hasAnswered: boolean;
  isRefused: boolean;
  report?: WorkerReport | undefined;
}

async function askWorker({ pod, address, port }: Worker, { uid, statusToken }: ReportSource): Promise<Answer> {
  const response = await requestTelemetry({ host: address, port, path: statusPath(statusToken), timeoutMs, maxBytes });
  const report = response?.status === 200 ? workerReport.safeParse(parseOptional(response.body)).data : undefined;
  const isRefused = response?.status === 403;
  return { pod, hasAnswered: response !== undefined, isRefused, report: report?.job.uid === uid ? report : undefined };
}

/**
 * Extracts what a worker's report says about its peers and its storage. A busy worker may miss one poll, so its
 * previous answer is kept until it misses a second poll.
 */
function pollAnswerOf({ pod, hasAnswered, isRefused, report }: Answer, { poll, missed }: Followed): PollAnswer {
  if (isRefused) return { pod, isRefused };
  const { lostPeer, reachability, outage, reachesStorage } = report ?? {};
  if (hasAnswered) return { pod, attempt: report?.job.attempt, lostPeer, reachability, outage, reachesStorage };
  if (missed?.has(pod)) return { pod, isSilent: true };
  return poll?.pollAnswers.find((previous) => previous.pod === pod) ?? { pod };
}

/** Parses a report. Returns undefined if the report is for another job or attempt, or if its step is out of range. */
export function parseReport(raw: unknown, source: Pick<ReportSource, 'uid' | 'attempt'>): WorkerReport | undefined {
  const { data } = workerReport.safeParse(raw);
  if (data === undefined || data.job.uid !== source.uid || data.job.attempt !== source.attempt) return undefined;
  return data.step >= 0 && data.step <= data.totalSteps ? data : undefined;
}

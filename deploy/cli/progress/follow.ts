import { setTimeout as sleep } from 'node:timers/promises';
import { dependencyNames } from '@hayate/crds/depends-on.ts';
import { podAttemptOf } from '@hayate/crds/recovery.ts';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import type { WorkerReport } from '@hayate/crds/worker-report.ts';
import type { KubeClient } from '@hayate/operator/kube/client.ts';
import { systemClock } from '@hayate/operator/kube/clock.ts';
import { isLoginFailure } from '@hayate/operator/kube/errors.ts';
import { Reflector } from '@hayate/operator/kube/reflector.ts';
import type { Change } from '@hayate/operator/kube/store.ts';
import {
  initialState,
  isFinished,
  type JobEvent,
  type JobState,
  observeJob,
  observeLog,
  observeReport,
} from './job-state.ts';
import { WorkerLog } from './worker-log.ts';

/** A watched job. `gone` is true if it was deleted. */
export interface FollowedJob {
  job: TrainingJob;
  state: JobState;
  gone: boolean;
  /** Set if this job would wait forever, because it depends on a job that cannot run here. Holds that job's name. */
  unrunnableDependency?: string;
}

export interface FollowOptions {
  client: KubeClient;
  jobs: readonly TrainingJob[];
  signal: AbortSignal;
  readReport(job: TrainingJob, pod: string): Promise<WorkerReport | undefined>;
  /** Returns true if the CLI should stop waiting for a job, even though the operator keeps restarting the job. */
  isUnrecoverable(state: JobState): boolean;
  terminal: { random(): number };
  /** Receives each event, and a tick a few times per second. */
  output: {
    event(event: JobEvent, state: JobState): void;
    tick(states: readonly JobState[]): void;
    notice(line: string): void;
  };
  /** Called once for each job, when it has succeeded, failed, been deleted or cannot run on this machine. */
  onEnd(followed: FollowedJob): void;
}

const pollMs = 500;

/** Watches jobs and polls their rank 0 for progress, until all have finished or `signal` aborts. */
export async function followJobs(options: FollowOptions): Promise<FollowedJob[]> {
  const followed = options.jobs.map((job): FollowedJob => ({ job, state: initialState(job), gone: false }));
  const changed = new AbortController();
  const isAbandoned = ({ state, unrunnableDependency }: FollowedJob) =>
    unrunnableDependency !== undefined || options.isUnrecoverable(state);
  const hasEnded = (entry: FollowedJob) => entry.gone || isFinished(entry.state.phase) || isAbandoned(entry);
  const take = (entry: FollowedJob, seen: { state: JobState; events: JobEvent[] }) => {
    entry.state = seen.state;
    for (const event of seen.events) options.output.event(event, seen.state);
  };
  const logs = new Map<FollowedJob, WorkerLog>();
  const draining: Promise<void>[] = [];
  const followLog = (entry: FollowedJob) => {
    const pod = rankZeroPod(entry.job);
    const previous = logs.get(entry);
    if (previous?.pod === pod || entry.state.attempt === 0) return;
    if (previous !== undefined) draining.push(previous.close(options.signal));
    logs.set(
      entry,
      new WorkerLog(options.client, entry.job, pod, (line) => take(entry, observeLog(entry.state, line))),
    );
  };
  const pollRankZero = async (entry: FollowedJob) => {
    const report = await options.readReport(entry.job, rankZeroPod(entry.job));
    // During a restart, ignore any report whose step is above 0, because it may come from the previous attempt.
    // Accepting the report would make the CLI hide the steps that the new attempt repeats.
    if (report === undefined || hasEnded(entry) || (entry.state.phase === 'Restarting' && report.step > 0)) return;
    // A report has only the latest validation result. So use the results in rank 0's log while that log is streamed.
    const shown = logs.get(entry)?.isStreaming ? { ...report, validation: undefined } : report;
    take(entry, observeReport(entry.state, entry.job.metadata.uid, shown));
  };
  const end = async (entry: FollowedJob) => {
    await logs.get(entry)?.close(options.signal);
    options.onEnd(entry);
  };
  /** Stops following all jobs that depend on the given job, which cannot run. They end after `reported` resolves. */
  const strandDependents = ({ state: { name, namespace } }: FollowedJob, reported: Promise<void>) => {
    for (const other of followed) {
      if (hasEnded(other) || other.state.namespace !== namespace) continue;
      if (!dependencyNames(other.job.spec).includes(name)) continue;
      other.unrunnableDependency = name;
      const ending = reported.then(() => end(other));
      draining.push(ending);
      strandDependents(other, ending);
    }
  };
  const onChange = (change: Change<TrainingJob>) => {
    const entry = followed.find(({ job }) => job.metadata.uid === change.object.metadata.uid);
    if (entry === undefined || hasEnded(entry)) return;
    entry.job = change.object;
    entry.gone = change.kind === 'delete';
    take(entry, observeJob(entry.state, change.object));
    followLog(entry);
    if (hasEnded(entry)) draining.push(end(entry));
    if (isAbandoned(entry)) strandDependents(entry, draining.at(-1)!);
    if (followed.every(hasEnded)) changed.abort();
  };
  // Watch each namespace separately, because the user may not be allowed to list jobs across the cluster.
  const namespaces = new Set(options.jobs.map(({ metadata }) => metadata.namespace));
  const reflectors = [...namespaces].map((namespace) => watchJobs(options, namespace, onChange));
  try {
    const stop = AbortSignal.any([options.signal, changed.signal]);
    while (!stop.aborted) {
      await Promise.all(followed.filter((entry) => !hasEnded(entry) && hasWorkers(entry.state)).map(pollRankZero));
      options.output.tick(followed.map(({ state }) => state));
      await sleep(pollMs, undefined, { signal: stop }).catch(() => {});
    }
    return followed;
  } finally {
    await Promise.all(reflectors.map((reflector) => reflector.close()));
    await Promise.all(draining);
    await Promise.all([...logs.values()].map((log) => log.close(options.signal)));
  }
}

const rankZeroPod = ({ metadata, status }: TrainingJob) => `${metadata.name}-w0-a${podAttemptOf(status ?? {}, 0)}`;

function watchJobs(
  { client, terminal, output }: FollowOptions,
  namespace: string,
  onChange: (change: Change<TrainingJob>) => void,
): Reflector<TrainingJob> {
  let failures = 0;
  const reflector = new Reflector<TrainingJob>({
    client,
    resource,
    namespace,
    clock: systemClock,
    random: () => terminal.random(),
    // The reflector retries by itself, and a single failure is normal. Tell the user only after the second failure.
    onError: (error) => {
      // A failed login is no lost connection, and `hayate submit` has already reported it.
      if (isLoginFailure(error)) return;
      if (++failures === 2)
        output.notice(`lost the connection to the cluster, retrying; jobs are unaffected (${String(error)})`);
    },
    onResponse: () => {
      if (failures >= 2) output.notice('reconnected to the cluster');
      failures = 0;
    },
  });
  reflector.onChange(onChange);
  reflector.start();
  return reflector;
}

const hasWorkers = ({ phase }: JobState) => phase === 'Running' || phase === 'Starting' || phase === 'Restarting';

import { setTimeout as sleep } from 'node:timers/promises';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import type { WorkerReport } from '@hayate/crds/worker-config.ts';
import type { KubeClient } from '@hayate/operator/kube/client.ts';
import { systemClock } from '@hayate/operator/kube/clock.ts';
import { Reflector } from '@hayate/operator/kube/reflector.ts';
import type { Change } from '@hayate/operator/kube/store.ts';
import { initialState, isOver, type JobEvent, type JobState, observeJob, observeReport } from './job-state.ts';

/** A job that is being watched; `gone`: somebody deleted it. */
export interface FollowedJob {
  job: TrainingJob;
  state: JobState;
  gone: boolean;
}

export interface FollowOptions {
  client: KubeClient;
  /** As the API returned them at creation. */
  jobs: readonly TrainingJob[];
  signal: AbortSignal;
  /** Reads the newest report of rank 0 from the pod of this name; undefined if there is none. */
  readReport(job: TrainingJob, pod: string): Promise<WorkerReport | undefined>;
  /** Whether to stop waiting for a job although the operator keeps trying. */
  isHopeless(state: JobState): boolean;
  now: () => number;
  random: () => number;
  onEvent(event: JobEvent, state: JobState): void;
  /** Called once for each job, when it has succeeded, failed, been deleted or cannot run on this machine. */
  onEnd(followed: FollowedJob): void;
  /** Called a few times a second. */
  onTick(states: readonly JobState[]): void;
}

const pollMs = 500;

/** Watches jobs, and their rank 0 directly for fresh figures, until all are over or `signal` aborts. */
export async function followJobs(options: FollowOptions): Promise<FollowedJob[]> {
  const followed = options.jobs.map((job) => ({ job, state: initialState(job), gone: false }));
  const changed = new AbortController();
  const hasEnded = ({ state, gone }: FollowedJob) => gone || isOver(state.phase) || options.isHopeless(state);
  const take = (mine: FollowedJob, seen: { state: JobState; events: JobEvent[] }) => {
    mine.state = seen.state;
    for (const event of seen.events) options.onEvent(event, seen.state);
  };
  const askRankZero = async (mine: FollowedJob) => {
    const report = await options.readReport(mine.job, `${mine.job.metadata.name}-w0-a${mine.state.attempt}`);
    if (report !== undefined && !hasEnded(mine))
      take(mine, observeReport(mine.state, mine.job.metadata.uid, report, options.now()));
  };
  const onChange = (change: Change<TrainingJob>) => {
    const mine = followed.find(({ job }) => job.metadata.uid === change.object.metadata.uid);
    if (mine === undefined || hasEnded(mine)) return;
    mine.job = change.object;
    mine.gone = change.kind === 'delete';
    take(mine, observeJob(mine.state, change.object));
    if (hasEnded(mine)) options.onEnd(mine);
    if (followed.every(hasEnded)) changed.abort();
  };
  // One watch for each namespace: the user may not be allowed to list jobs in others.
  const namespaces = new Set(options.jobs.map(({ metadata }) => metadata.namespace));
  const reflectors = [...namespaces].map((namespace) => watchJobs(options, namespace, onChange));
  try {
    const stop = AbortSignal.any([options.signal, changed.signal]);
    while (!stop.aborted) {
      await Promise.all(followed.filter((mine) => !hasEnded(mine) && isTraining(mine.state)).map(askRankZero));
      options.onTick(followed.map(({ state }) => state));
      await sleep(pollMs, undefined, { signal: stop }).catch(() => {});
    }
    return followed;
  } finally {
    await Promise.all(reflectors.map((reflector) => reflector.close()));
  }
}

function watchJobs(
  { client, random }: FollowOptions,
  namespace: string,
  onChange: (change: Change<TrainingJob>) => void,
): Reflector<TrainingJob> {
  const reflector = new Reflector<TrainingJob>({
    client,
    resource,
    namespace,
    clock: systemClock,
    random,
    // The reflector retries by itself.
    onError: () => {},
  });
  reflector.onChange(onChange);
  reflector.start();
  return reflector;
}

const isTraining = ({ phase }: JobState) => phase === 'Running' || phase === 'Starting';

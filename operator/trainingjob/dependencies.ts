/** Keeps a job waiting until the jobs in `spec.dependsOn` succeed. See docs/design/reconciliation-and-recovery.md. */
import { isDeepStrictEqual } from 'node:util';
import { dependencyNames, dependencyPath } from '@hayate/crds/depends-on.ts';
import { isManagedExternally } from '@hayate/crds/managed-by.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { keyOf } from '../kube/object.ts';
import type { Cache, Change } from '../kube/store.ts';
import { conditionOf, isFinished, isTrue, normal, statusOf, warning } from './conditions.ts';
import type { Plan } from './decision.ts';
import type { Job } from './desired/labels.ts';
import type { Observed, StoredJob } from './observe.ts';
import { suspend } from './phases/between-attempts.ts';
import { fail } from './status/end-attempt.ts';
import { completeStatus, countWorkers } from './status/status.ts';

type Dependency =
  | { name: string; state: 'Succeeded'; uid: string }
  | { name: string; state: 'Failed' | 'Unfinished' | 'Missing' };

interface Verdict {
  reason: `Dependency${'Failed' | 'Cycle' | 'NotFound' | 'Pending'}` | 'DependenciesSucceeded';
  message: string;
}

/** Whether a job still waits for its dependencies. Once they have all succeeded, the job never waits again. */
export function awaitsDependencies(spec: unknown, status: TrainingJobStatus): boolean {
  const hasStarted = (status.attempt ?? 0) > 0;
  return dependencyNames(spec).length > 0 && !hasStarted && !isFinished(status) && !isTrue(status, 'DependenciesMet');
}

/**
 * Plans the reconcile of a job that waits for its dependencies. Returns undefined if the job is not waiting. The plan
 * only changes the status, so a waiting job has no pods, PodGroup or Workload.
 */
export function planDependencies(observed: Observed, job: Job): Plan | undefined {
  if (!awaitsDependencies(job.spec, observed.status)) return undefined;
  const dependencies = dependencyNames(job.spec).map((name) => observeDependency(observed, name));
  const verdict = verdictOn(dependencies, observed);
  const { reason, message } = verdict;
  const succeededDependencies = dependencies.flatMap((each) =>
    each.state === 'Succeeded' ? [{ name: each.name, uid: each.uid }] : [],
  );
  const recorded = { ...observed.status, succeededDependencies, workers: countWorkers(observed, job) };
  const met = { type: 'DependenciesMet', status: reason === 'DependenciesSucceeded', ...verdict } as const;
  const withVerdict = { ...observed, status: completeStatus(observed, recorded, [met]) };
  if (reason === 'DependencyFailed') return fail(withVerdict, reason, message);
  if (job.spec.suspend) return suspend(withVerdict, recorded.workers);

  const status = completeStatus(observed, withVerdict.status, [
    { type: 'Running', status: false, ...verdict },
    { type: 'Suspended', status: false, reason: 'Resumed', message: 'spec.suspend is false' },
  ]);
  const isNew = conditionOf(observed.status, 'DependenciesMet')?.message !== message;
  const eventOf = reason === 'DependencyCycle' || reason === 'DependencyNotFound' ? warning : normal;
  return { actions: [], status, events: isNew ? [eventOf(reason, message)] : [], wait: { for: 'Job', message } };
}

/** Returns the state of the job `name`. A deleted job counts as Succeeded if its success was recorded earlier. */
function observeDependency(observed: Observed, name: string): Dependency {
  const stored = existingJob(observed, name);
  if (stored === undefined) {
    const recorded = observed.status.succeededDependencies?.find((each) => each.name === name);
    return recorded === undefined ? { name, state: 'Missing' } : { ...recorded, state: 'Succeeded' };
  }
  // The workers find a dependency's result by its UID. Another controller, such as MultiKueue, runs a copy of the job
  // under another UID, so that result must be found by name.
  const uid = isManagedExternally(stored.spec) ? '' : (stored.metadata.uid ?? '');
  if (isTrue(statusOf(stored), 'Succeeded')) return { name, state: 'Succeeded', uid };
  return { name, state: isTrue(statusOf(stored), 'Failed') ? 'Failed' : 'Unfinished' };
}

function verdictOn(dependencies: readonly Dependency[], observed: Observed): Verdict {
  const { name, namespace } = observed.identity;
  const namesOf = (state: Dependency['state']) =>
    dependencies
      .filter((each) => each.state === state)
      .map((each) => `job ${each.name}`)
      .join(' and ');
  const failed = namesOf('Failed');
  if (failed !== '') {
    return { reason: 'DependencyFailed', message: `the job depends on ${failed}, which failed` };
  }
  const cycle = dependencyPath(name, name, (other) => awaitedBy(existingJob(observed, other)));
  if (cycle !== undefined) {
    const advice = 'delete one of these jobs, and apply it again without that dependency';
    return { reason: 'DependencyCycle', message: `spec.dependsOn forms a cycle: ${cycle.join(' → ')}; ${advice}` };
  }
  const missing = namesOf('Missing');
  if (missing !== '') {
    const advice = 'apply what is missing, or delete this job and apply it again with another spec.dependsOn';
    return {
      reason: 'DependencyNotFound',
      message: `waiting for ${missing}, not found in namespace ${namespace}; ${advice}`,
    };
  }
  const unfinished = namesOf('Unfinished');
  if (unfinished !== '') return { reason: 'DependencyPending', message: `waiting for ${unfinished} to succeed` };
  return { reason: 'DependenciesSucceeded', message: `${namesOf('Succeeded')} succeeded` };
}

/** Omits the TTL of `job` until every dependent job has recorded that `job` succeeded. This delays its deletion. */
export function withTtlDeferred({ namespaceJobs, stored }: Observed, job: Job): Job {
  const { ttlSecondsAfterFinished, ...cleanup } = job.spec.cleanup;
  if (ttlSecondsAfterFinished === undefined) return job;
  const hasRecorded = (other: StoredJob) => statusOf(other).succeededDependencies?.some(({ uid }) => uid === job.uid);
  return dependentsOf(stored, namespaceJobs()).every(hasRecorded) ? job : { ...job, spec: { ...job.spec, cleanup } };
}

/**
 * Returns the keys of the jobs to reconcile after a job has changed. These are the changed job's dependents, which may
 * now be able to start, and its dependencies, whose deletion may no longer need to be delayed.
 */
export function affectedByDependency(change: Change<StoredJob>, jobs: Cache<StoredJob>): string[] {
  const factsOf = (job: StoredJob) => {
    const status = statusOf(job);
    const verdict = conditionOf(status, 'DependenciesMet');
    return [job.metadata.deletionTimestamp, isFinished(status), verdict, status.succeededDependencies];
  };
  if (change.kind === 'update' && isDeepStrictEqual(factsOf(change.before), factsOf(change.object))) return [];
  const { metadata, spec } = change.object;
  const dependencies = dependencyNames(spec).map((name) => `${metadata.namespace}/${name}`);
  return [...dependentsOf(change.object, jobs.list()).map(keyOf), ...dependencies];
}

function dependentsOf({ metadata: { name, namespace } }: StoredJob, jobs: readonly StoredJob[]): StoredJob[] {
  return jobs.filter((other) => other.metadata.namespace === namespace && awaitedBy(other).includes(name));
}

/** The names of the jobs that `job` still waits for. Empty if this operator does not run `job`. */
function awaitedBy(job: StoredJob | undefined): string[] {
  if (job === undefined || job.metadata.deletionTimestamp || isManagedExternally(job.spec)) return [];
  return awaitsDependencies(job.spec, statusOf(job)) ? dependencyNames(job.spec) : [];
}

/** Looks up a job by name. A job that is being deleted counts as missing, since the user may soon recreate it. */
function existingJob({ jobNamed }: Observed, name: string): StoredJob | undefined {
  const stored = jobNamed(name);
  return stored?.metadata.deletionTimestamp ? undefined : stored;
}

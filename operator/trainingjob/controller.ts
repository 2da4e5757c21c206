import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { Clock } from '../kube/clock.ts';
import { ApiError, isNotFound } from '../kube/errors.ts';
import type { EventContent, EventRecorder } from '../kube/events.ts';
import { mergeDiff } from '../kube/merge-diff.ts';
import type { Reconcile } from '../kube/runner.ts';
import { warning } from './conditions.ts';
import { CredentialsIssuer } from './credentials/issuer.ts';
import type { Action, Plan, PlanSettings } from './decision.ts';
import { Delays } from './delays.ts';
import { type Api, execute, jobResource } from './execute.ts';
import { removeFinalizers } from './kueue/finalizer.ts';
import { type Caches, type Observed, observe } from './observe.ts';
import { isObsolete } from './obsolete.ts';
import { planJob, planOutcome } from './plan.ts';
import type { ReportReader } from './status/progress.ts';

export interface ControllerParts {
  caches: Caches;
  reports: ReportReader;
  api: Api;
  events: Pick<EventRecorder, 'record'>;
  clock: Clock;
  settings: PlanSettings;
  onTransition: (key: string, content: EventContent) => void;
}

/**
 * Returns the reconcile function for TrainingJobs. If a reconcile throws, the job's status is not updated, so the error
 * is also recorded as an event of the job.
 */
export function trainingJobController(parts: ControllerParts): Reconcile {
  const reconcile = reconciler(parts);
  return async (key, signal) => {
    try {
      return await reconcile(key, signal);
    } catch (error) {
      const job = parts.caches.jobs.get(key);
      const isTransient = signal.aborted || (error instanceof ApiError && error.retryable);
      if (job !== undefined && !isTransient) {
        const cause = error instanceof Error ? error.message : String(error);
        const message = `the operator cannot reconcile the job, so its status may be out of date: ${cause}`;
        await parts.events.record(job, warning('ReconcileError', message));
      }
      throw error;
    }
  };
}

/** One reconcile: observe, plan, execute, then update the status. */
function reconciler(parts: ControllerParts): Reconcile {
  const { caches, reports, api, clock, settings } = parts;
  const delays = new Delays(clock);
  const issuer = new CredentialsIssuer(api);
  const runSerially = serializeByKey();
  return async (key, signal) => {
    const heard = { report: reports.latest(key), poll: reports.poll(key), success: reports.success(key) };
    const observed = observe(key, caches, heard, clock.nowMs(), delays.of(key));
    const orphans = observed?.orphans ?? caches.pods.indexed(key);
    const stuck = await execute(removeFinalizers(orphans), orphans[0]?.metadata.namespace ?? '', api, signal);
    if (observed === undefined) {
      reports.forget(key);
      delays.forget(key);
      issuer.forget(key);
      return { failure: stuck };
    }
    const { plan, failure } = await issueCredentials(issuer, key, observed, planJob(observed, settings));
    reports.follow(key, plan.reportSource);
    const shouldSkip = (action: Action) => isObsolete(action, observed.stored, caches);
    const { namespace } = observed.identity;
    const act = () => execute(plan.actions, namespace, api, signal, shouldSkip);
    // Jobs that wait for quota create their pods one job at a time. Otherwise they could split the free quota among
    // them, and no job would get enough to start.
    const retriesQuota = observed.status.scheduling?.waitingFor === 'Quota' && plan.actions.some(createsPod);
    const rejection = failure ?? (await (retriesQuota ? runSerially(namespace, act) : act()));
    const { status, events, requeueAfterMs } = planOutcome(observed, plan, rejection);
    await writeStatus(observed, status, api); // Skipped if the status is unchanged.
    await recordEvents(parts, key, observed, events);
    return { requeueAfterMs, failure: rejection ?? stuck };
  };
}

const createsPod = ({ kind }: Action) => kind === 'createPod';

/** Returns a function that runs the tasks of each key one after another. */
function serializeByKey() {
  const lasts = new Map<string, Promise<unknown>>();
  return async <T>(key: string, task: () => Promise<T>): Promise<T> => {
    const result = (lasts.get(key) ?? Promise.resolve()).then(task, task);
    lasts.set(key, result);
    try {
      return await result;
    } finally {
      if (lasts.get(key) === result) lasts.delete(key);
    }
  };
}

/** If `plan` starts an attempt, ensures that the job's TLS Secret exists. On an API error, returns a plan to wait. */
async function issueCredentials(
  issuer: CredentialsIssuer,
  key: string,
  observed: Observed,
  plan: Plan,
): Promise<{ plan: Plan; failure?: ApiError }> {
  if (plan.credentialsRequest === undefined) {
    issuer.forget(key);
    return { plan };
  }
  try {
    const credentials = await issuer.ensure(key, plan.credentialsRequest);
    return { plan: { ...plan, status: { ...plan.status, credentials } } };
  } catch (failure) {
    if (!(failure instanceof ApiError)) throw failure;
    const wait = { for: 'APIServer', message: failure.serverMessage } as const;
    return { plan: { actions: [], status: observed.status, events: [], wait }, failure };
  }
}

async function writeStatus(observed: Observed, status: TrainingJobStatus, api: Api): Promise<void> {
  const { stored, identity, written } = observed;
  const patch = mergeDiff(written, status);
  if (patch === undefined) return;
  const { resourceVersion } = stored.metadata;
  const body = { metadata: { resourceVersion }, status: patch };
  try {
    await api.patchStatus(jobResource, identity.namespace, identity.name, body);
  } catch (error) {
    // Ignore NotFound, which means that the job was deleted during this reconcile.
    if (!isNotFound(error)) throw error;
  }
}

async function recordEvents(parts: ControllerParts, key: string, observed: Observed, events: EventContent[]) {
  for (const content of events) {
    parts.onTransition(key, content);
    await parts.events.record(observed.stored, content);
  }
}

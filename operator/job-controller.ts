import { isDeepStrictEqual } from 'node:util';
import { labels } from '@hayate/crds/worker-config.ts';
import { watchJobs } from './job-metrics.ts';
import type { KubeClient } from './kube/client.ts';
import type { Clock } from './kube/clock.ts';
import {
  type NetworkPolicy,
  type Node,
  networkPolicyResource,
  nodeResource,
  type PersistentVolume,
  type Pod,
  persistentVolumeResource,
  podResource,
  type Service,
  serviceResource,
} from './kube/core.ts';
import { ApiError, isConflict } from './kube/errors.ts';
import { EventRecorder } from './kube/events.ts';
import { type KueueCaches, kueueResources, type LocalQueue } from './kube/kueue.ts';
import { controllerOf, type KubeObject, keyOf, namespaceOfKey, type Resource } from './kube/object.ts';
import { OptionalApi } from './kube/optional-api.ts';
import { Reflector, type ReflectorOptions } from './kube/reflector.ts';
import { type Reconcile, Runner } from './kube/runner.ts';
import type { Change } from './kube/store.ts';
import type { OperatorMetrics } from './metrics.ts';
import { describeApiError } from './preflight.ts';
import type { Log, Problems } from './problems.ts';
import { type ControllerParts, trainingJobController } from './trainingjob/controller.ts';
import type { PlanSettings } from './trainingjob/decision.ts';
import { affectedByDependency } from './trainingjob/dependencies.ts';
import { managedBy } from './trainingjob/desired/labels.ts';
import { jobResource } from './trainingjob/execute.ts';
import { lossOfNode, pressures } from './trainingjob/failure/lost-nodes.ts';
import { type GangSchedulerName, podGroupSchedulers } from './trainingjob/gang/pod-groups.ts';
import { shortageIndex } from './trainingjob/gang/waiting-jobs.ts';
import type { StoredJob } from './trainingjob/observe.ts';
import { claimKeyOf } from './trainingjob/placement/volumes.ts';
import {
  requeueJobsThatMayYield,
  requeueJobsWaitingToGrow,
  wakeWaitingJobs,
} from './trainingjob/placement/wake-ups.ts';
import { ReportReader } from './trainingjob/status/progress.ts';

export interface ControllerSettings extends Omit<PlanSettings, 'gangs' | 'kueue'> {
  /** Namespace to watch. Defaults to all namespaces. */
  namespace?: string | undefined;
  /** If omitted, as on a local cluster, the operator uses neither a gang scheduler nor Kueue. */
  gangScheduler?: GangSchedulerName | undefined;
}

export interface ControllerOptions extends ControllerSettings {
  client: KubeClient;
  clock: Clock;
  random: () => number;
  log: Log;
  metrics: OperatorMetrics;
  problems: Problems;
  isForeign: (namespace: string) => boolean;
}

export interface Controller {
  isReady(): boolean;
  /** Resolves once the caches have synced and reconciliation has started. */
  start(): Promise<void>;
  close(): Promise<void>;
}

const concurrency = 32;
/** A reconcile can wait 30 s for a namespace's admission webhook, so no namespace may occupy all reconciles. */
const concurrencyPerNamespace = 8;
/** The page size for the kinds of objects that tenants can write. An accepted job's pod can take 1.5 MB as JSON. */
const tenantPageSize = 16;
/** The page size for Services and NetworkPolicies. A policy can take 25 MB from its parsing until it is trimmed. */
const networkPageSize = 4;
/** Every job is reconciled again after this time, in case an event was missed. */
const resyncMs = 10 * 60_000;
/** How often to check a job that another operator manages. If that operator is uninstalled, the job is taken over. */
const foreignRequeueMs = 15_000;

/** Watches TrainingJobs and their pods, services and network policies, and reconciles a job on every change. */
export function jobController(options: ControllerOptions): Controller {
  const { client, clock, random, log, metrics } = options;
  const name = 'trainingjob';
  const jobs = new Reflector<StoredJob>({ ...reflectorOptions(options, jobResource), indexOf: shortageIndex });
  const owned = { labelSelector: `${managedBy.label}=${managedBy.value}`, indexOf: jobKeyOf };
  const pods = new Reflector<Pod>({ ...reflectorOptions(options, podResource), ...owned });
  const network = { ...owned, pageSize: networkPageSize, trim: trimUnlessOwned };
  const services = new Reflector<Service>({ ...reflectorOptions(options, serviceResource), ...network });
  const policies = new Reflector<NetworkPolicy>({ ...reflectorOptions(options, networkPolicyResource), ...network });
  const reflectors = [jobs, pods, services, policies];
  const { gangs, kueue, nodes, volumes, apis } = schedulingApis(options, jobs, (key) => runner.queue.add(key));
  const reports = new ReportReader({ clock, onReport: (key) => runner.queue.add(key) });
  const warned = new Map<string, string>();
  /** Logs a repeated warning only at debug level, because a blocked job gets the same warning on every retry. */
  const warnOnce = (key: string, reason: string, message: string) => {
    const isNew = !(warned.get(key) ?? '').startsWith(message);
    if (isNew) warned.set(key, message);
    log[isNew ? 'warn' : 'debug']({ job: key, reason }, message);
  };
  const failed = (key: string, error: unknown) => {
    // A conflict is harmless: another client changed the object first, and the next reconcile reads the new version.
    if (isConflict(error)) log.debug({ job: key }, (error as Error).message);
    else if (error instanceof ApiError) warnOnce(key, 'Failed', error.message);
    else log.warn({ job: key, err: error }, 'a reconcile failed and will be retried');
  };
  const runner = new Runner({
    clock,
    concurrency,
    concurrencyPerNamespace,
    observer: metrics.observer(name, failed),
    reconcile: unlessForeign(options, {
      caches: {
        jobs: jobs.store,
        pods: pods.store,
        services: services.store,
        networkPolicies: policies.store,
        nodes,
        volumes,
        isForeign: options.isForeign,
      },
      reports,
      api: client,
      events: new EventRecorder({
        client,
        clock,
        component: 'hayate-operator',
        onError: (error) => log.warn({ err: error }, 'an event could not be written'),
      }),
      clock,
      settings: { ...options, gangs, kueue },
      onTransition: (key, { type, reason, message }) =>
        type === 'Warning' ? warnOnce(key, reason, message) : log.info({ job: key, reason }, message),
    }),
  });
  metrics.watchQueue(name, () => runner.queue.depth);
  watchJobs(metrics.registry, { jobs: jobs.store, pods: pods.store }, clock, options.isForeign);
  jobs.onChange(({ kind, object }) => {
    if (kind === 'delete') warned.delete(keyOf(object));
    runner.queue.add(keyOf(object));
  });
  const addOwner = ({ object }: { object: KubeObject }) => {
    const key = jobKeyOf(object);
    if (key !== undefined) runner.queue.add(key);
  };
  pods.onChange(({ object }) => {
    const key = jobKeyOf(object);
    // Ignore a pod that belongs to an earlier, deleted job of the same name.
    if (key !== undefined && controllerOf(object)?.uid === jobs.store.get(key)?.metadata.uid)
      reports.observePod(key, object);
  });
  pods.onChange(addOwner);
  services.onChange(addOwner);
  policies.onChange(addOwner);
  wakeWaitingJobs(jobs, pods, runner.queue, clock);
  jobs.onChange((change) => {
    for (const key of affectedByDependency(change, jobs.store)) runner.queue.add(key);
  });
  let cancelResync = () => {};
  let isClosed = false;
  const resync = () => {
    for (const job of jobs.store.list()) runner.queue.add(keyOf(job));
    cancelResync = clock.after(resyncMs * (0.75 + random() / 2), resync);
  };
  return {
    isReady: () => reflectors.every((reflector) => reflector.synced),
    async start() {
      // Sync jobs before pods. If the pod cache were older than a job's status, a newly created pod would appear lost.
      for (const reflector of reflectors) {
        reflector.start();
        await reflector.waitForSync();
      }
      await Promise.all(apis.map((api) => api.start()));
      if (isClosed) return;
      runner.start();
      resync();
    },
    async close() {
      isClosed = true;
      cancelResync();
      reports.close();
      await Promise.all([runner, ...reflectors, ...apis].map((part) => part.close()));
    },
  };
}

/** Watches nodes, Kueue and the selected gang scheduler, and requeues the jobs that a change may unblock. */
function schedulingApis(options: ControllerOptions, jobs: Reflector<StoredJob>, requeue: (key: string) => void) {
  const { client, namespace, clock, random, log, gangScheduler } = options;
  const apis: Pick<OptionalApi, 'start' | 'close'>[] = [];
  if (gangScheduler === undefined) return { apis, gangs: [] };
  const onChange = (change?: Change<KubeObject>) => {
    const owner = change && jobKeyOf(change.object);
    if (owner !== undefined) requeue(owner);
    else if (change?.kind !== 'update') for (const job of jobs.store.list()) requeue(keyOf(job));
  };
  const watch = <T extends KubeObject>(
    resource: Resource,
    scope: Partial<ReflectorOptions<T>> = {},
    handler: (change?: Change<T>) => void = onChange,
  ) => {
    const onError = (error: unknown) => log.debug({ err: error }, `watching ${resource.plural} failed`);
    const api = new OptionalApi<T>(
      { client, namespace: undefined, clock, random, resource, onError, ...scope },
      handler,
    );
    apis.push(api);
    return api;
  };
  const namespaced = { namespace, pageSize: tenantPageSize };
  const owned = { ...namespaced, labelSelector: `${managedBy.label}=${managedBy.value}` };
  const kueue: KueueCaches = {
    workloads: watch(kueueResources.workloads, owned),
    localQueues: watch<LocalQueue>(kueueResources.localQueues, namespaced, (change) => {
      onChange(change);
      requeueJobsWaitingToGrow(jobs, { add: requeue });
    }),
    flavors: watch(kueueResources.flavors),
    workloadPriorityClasses: watch(kueueResources.workloadPriorityClasses),
    priorityClasses: watch(kueueResources.priorityClasses),
  };
  const gangs = podGroupSchedulers[gangScheduler].map((scheduler) => ({
    scheduler,
    api: watch(scheduler.resource, owned),
  }));
  const nodes = watch<Node>(nodeResource, { trim: trimNode }, (change) => {
    const factsOf = ({ metadata, spec, status }: Node) => [metadata.labels, spec, status];
    if (change?.kind === 'update' && isDeepStrictEqual(factsOf(change.before), factsOf(change.object))) return;
    // Ignore changes until the cache has synced, because the initial list reports every node as added.
    if (!nodes.synced) return;
    const isLost = lossOfNode(nodes.store, change?.object.metadata.name) !== undefined;
    const isReadinessNew =
      change?.kind === 'update' &&
      !isDeepStrictEqual(change.before.status?.conditions, change.object.status?.conditions);
    if (isLost || isReadinessNew) onChange();
    else requeueJobsThatMayYield(jobs, { add: requeue });
    requeueJobsWaitingToGrow(jobs, { add: requeue });
  });
  const volumes = watch<PersistentVolume>(
    persistentVolumeResource,
    { trim: trimVolume, indexOf: claimKeyOf },
    () => {},
  );
  return { apis, gangs, kueue, nodes, volumes };
}

/**
 * Keeps only the identity of an object that has Hayate's label, but that no job owns. The operator never reads such an
 * object. Its annotations are dropped too, because `kubectl apply` copies the spec into an annotation.
 */
export function trimUnlessOwned<T extends Service | NetworkPolicy>(object: T): T {
  if (controllerOf(object)?.kind === 'TrainingJob') return object;
  const { name, namespace = '', uid = '', resourceVersion = '' } = object.metadata;
  return { metadata: { name, namespace, uid, resourceVersion }, spec: {} } as T;
}

function trimVolume({ metadata: { name, uid = '', resourceVersion = '' }, spec }: PersistentVolume): PersistentVolume {
  const { claimRef, nodeAffinity } = spec ?? {};
  return {
    metadata: { name, uid, resourceVersion },
    spec: { ...(claimRef && { claimRef }), ...(nodeAffinity && { nodeAffinity }) },
  };
}

/** Keeps only the fields that scheduling and health checks need. A node's image list alone can take tens of kB. */
function trimNode({ metadata: { name, uid = '', resourceVersion = '', labels = {} }, spec, status }: Node): Node {
  const conditions = status?.conditions
    ?.filter(({ type }) => type === 'Ready' || type in pressures)
    .map(({ type, status: value, message, lastTransitionTime }) => ({
      type,
      status: value,
      message,
      lastTransitionTime,
    }));
  const facts = { allocatable: status?.allocatable, conditions };
  return { metadata: { name, uid, resourceVersion, labels }, spec, status: facts };
}

function unlessForeign({ isForeign }: ControllerOptions, parts: ControllerParts): Reconcile {
  const reconcile = trainingJobController(parts);
  return async (key, signal) =>
    isForeign(namespaceOfKey(key)) ? { requeueAfterMs: foreignRequeueMs } : reconcile(key, signal);
}

/**
 * Returns `namespace/name` of the job that owns an object. If a pod has lost its owner reference but still has a
 * finalizer, the job's name is read from the pod's labels instead.
 */
function jobKeyOf(object: KubeObject): string | undefined {
  const { namespace = '', labels: own, finalizers } = object.metadata;
  const { kind, name } = controllerOf(object) ?? { kind: finalizers && 'TrainingJob', name: own?.[labels.job] };
  return kind === 'TrainingJob' && name ? `${namespace}/${name}` : undefined;
}

function reflectorOptions(options: ControllerOptions, resource: Resource): Omit<ReflectorOptions<KubeObject>, 'trim'> {
  const { client, namespace, clock, random, log, metrics, problems } = options;
  const source = `watching ${resource.plural}`;
  let failures = 0;
  return {
    client,
    namespace,
    clock,
    random,
    resource,
    pageSize: tenantPageSize,
    onRound: (kind) => metrics.round(resource.plural, kind),
    onResponse: () => {
      failures = 0;
      problems.set(source, undefined);
    },
    onError: (error: unknown) => {
      failures += 1;
      log.debug({ err: error }, 'watch failed; resuming from the last resource version');
      // A lost connection is normal now and then, so report a retryable error only if the retry fails too.
      if (failures > 1 || !(error instanceof ApiError && error.retryable))
        problems.set(source, describeApiError(error));
    },
  };
}

import { createHash } from 'node:crypto';
import { isDeepStrictEqual } from 'node:util';
import { parseWithinLimits } from '@hayate/crds/size-limits.ts';
import { labels } from '@hayate/crds/worker-config.ts';
import type { Container } from '../../kube/core.ts';
import { hasQuota, type KueueCaches, kueueGroup, trueCondition, type Workload } from '../../kube/kueue.ts';
import { type Job, labelsOf, ownerOf } from '../desired/labels.ts';
import { desiredPod } from '../desired/pod.ts';
import { withAvoidedNodes } from '../failure/avoided-nodes.ts';
import type { ConditionReason } from '../reasons.ts';

export const podSetName = 'workers';
/**
 * These annotations record what a Workload was built from: a hash of the job's worker settings, and the nodes to avoid.
 * The operator uses the annotations to tell when the Workload is outdated. It cannot simply compare the Workload's pod
 * sets with the job, because Kueue adds defaults to pod sets.
 */
const hashAnnotation = 'hayate.dev/workers-hash';
const avoidedAnnotation = 'hayate.dev/avoided-nodes';

export interface Problem {
  reason: ConditionReason;
  message: string;
}

/** Includes part of the job's UID, because the Workload of a deleted job with the same name may still exist. */
export function workloadName({ name, uid }: Pick<Job, 'name' | 'uid'>): string {
  return `trainingjob-${name}-${uid.slice(0, 5)}`;
}

export function kueueLabel(job: Job, name: string): string | undefined {
  const label = `${kueueGroup}/${name}`;
  return job.labels?.[label] ?? job.spec.workers.template.metadata?.labels?.[label];
}

export function avoidedNodesOf({ metadata }: Workload): string[] {
  return metadata.annotations?.[avoidedAnnotation]?.match(/[^,]+/g) ?? [];
}

/**
 * Returns the pod counts for a Workload. `count` is always the job's maximum number of workers. If `minCount` is set,
 * Kueue may admit the job with as few as `minCount` pods.
 */
function countsOf({ spec: { workers }, maxReplicas: count = workers.replicas }: Job): {
  count: number;
  minCount?: number;
} {
  const { minReplicas: minCount = count } = workers;
  return minCount < count ? { count, minCount } : { count };
}

function hashOf(job: Job): string {
  const { processesPerWorker, resourceName, template } = job.spec.workers;
  const { count, minCount } = countsOf(job);
  const text = JSON.stringify([count, processesPerWorker, resourceName, template, ...(minCount ? [minCount] : [])]);
  return createHash('sha256').update(text).digest('hex').slice(0, 16);
}

/** Returns why the Workload no longer matches the job, or undefined if the Workload is up to date. */
export function outdatedBecause(workload: Workload, job: Job, queue: string): string | undefined {
  if (workload.spec.queueName !== queue) return `the queue is now ${queue}`;
  return workload.metadata.annotations?.[hashAnnotation] === hashOf(job) ? undefined : 'spec.workers has changed';
}

/**
 * Prepares a container for the Workload's pod set. Missing requests are copied from the limits, because Kueue would
 * otherwise take them from a LimitRange. Environment variables are dropped, because they may hold secrets.
 */
function forWorkload({ resources, ...container }: Container): Container {
  const { limits, requests, ...others } = resources ?? {};
  return {
    ...container,
    env: [],
    resources: { ...others, ...(limits && { limits }), requests: { ...limits, ...requests } },
  };
}

/**
 * Builds the job's Workload, except for the fields in {@link Policy}. Topology annotations on the pod template are
 * converted to a `topologyRequest`. The annotation names are defined in Kueue's topology_types.go.
 */
export function desiredWorkload(job: Job, queueName: string, avoided: string[], image: string): Workload {
  const avoidance = avoided.length === 0 ? undefined : { names: avoided, required: true };
  const { metadata, spec } = withAvoidedNodes(desiredPod(job, 0, 0, image), avoidance);
  const containers = {
    containers: spec.containers.map(forWorkload),
    initContainers: spec.initContainers?.map(forWorkload),
  };
  const annotation = (name: string) => metadata.annotations?.[`${kueueGroup}/podset-${name}`];
  const topologyRequest = {
    required: annotation('required-topology'),
    preferred: annotation('preferred-topology'),
    unconstrained: annotation('unconstrained-topology') === 'true' || undefined,
    podSetSliceRequiredTopology: annotation('slice-required-topology'),
    podSetSliceSize: parsed(annotation('slice-size')),
    podsetSliceRequiredTopologyConstraints: parsed(annotation('slice-required-topology-constraints')),
    podIndexLabel: labels.workerIndex,
  };
  const template = { metadata: job.spec.workers.template.metadata, spec: { ...spec, ...containers } };
  const provisioning = Object.entries(job.annotations ?? {}).filter(([key]) =>
    key.startsWith(`provreq.${kueueGroup}/`),
  );
  return {
    apiVersion: `${kueueGroup}/v1beta2`,
    kind: 'Workload',
    metadata: {
      name: workloadName(job),
      namespace: job.namespace,
      labels: { ...labelsOf(job, 'worker'), [`${kueueGroup}/job-uid`]: job.uid },
      annotations: {
        ...Object.fromEntries(provisioning),
        [hashAnnotation]: hashOf(job),
        [avoidedAnnotation]: avoided.join(),
      },
      ownerReferences: [ownerOf(job)],
    },
    spec: { queueName, podSets: [{ name: podSetName, ...countsOf(job), template, topologyRequest }] },
  };
}

/** Parses JSON. Invalid or oversized JSON stays text, so that the API server rejects it and names the field. */
function parsed(text: string | undefined): unknown {
  return parseWithinLimits(text ?? '') ?? text;
}

/** The Workload fields that are derived from the job's labels. A user can change the labels at any time. */
export type Policy = Pick<Workload['spec'], 'priorityClassRef' | 'maximumExecutionTimeSeconds'> & { priority: number };

/** Reads the job's policy. The priority comes from a WorkloadPriorityClass, a PriorityClass, or the default class. */
export function policyOf(job: Job, kueue: KueueCaches): Policy | Problem {
  const seconds = kueueLabel(job, 'max-exec-time-seconds');
  if (seconds !== undefined && !/^[1-9]\d{0,8}$/.test(seconds)) {
    return { reason: 'Invalid', message: `set the label ${kueueGroup}/max-exec-time-seconds to a positive integer` };
  }
  const maximumExecutionTimeSeconds = seconds === undefined ? undefined : Number(seconds);
  const label = kueueLabel(job, 'priority-class');
  const [group, kind, { store }] =
    label === undefined
      ? ['scheduling.k8s.io', 'PriorityClass', kueue.priorityClasses]
      : [kueueGroup, 'WorkloadPriorityClass', kueue.workloadPriorityClasses];
  const name =
    label ||
    (job.spec.workers.template.spec?.['priorityClassName'] as string | undefined) ||
    store.list().find(({ globalDefault }) => globalDefault)?.metadata.name;
  if (name === undefined) return { priority: 0, maximumExecutionTimeSeconds };
  const priority = store.get(`/${name}`)?.value;
  if (priority !== undefined) return { priority, priorityClassRef: { group, kind, name }, maximumExecutionTimeSeconds };
  return { reason: 'PriorityClassNotFound', message: `${kind} ${name} does not exist; create it, or correct its name` };
}

/**
 * Returns the merge patch that applies `policy` to the Workload, or undefined if no change is needed. If a user has
 * edited the Workload's `priority` by hand, that value is kept until the priority class changes.
 */
export function policyPatch(workload: Workload, policy: Policy): object | undefined {
  const { priority, priorityClassRef: desired, maximumExecutionTimeSeconds: seconds } = policy;
  const { priorityClassRef: actual } = workload.spec;
  const patch: Record<string, unknown> = {};
  if (!isDeepStrictEqual(actual, desired)) {
    // Once a Workload has reserved quota, Kueue allows `priorityClassRef` to change only if both the old class and the
    // new class are WorkloadPriorityClasses.
    const isMutable = !hasQuota(workload) || (actual?.group === kueueGroup && desired?.group === kueueGroup);
    if (isMutable) patch['priorityClassRef'] = desired ?? null;
    if (priority !== workload.spec.priority) patch['priority'] = priority;
  }
  if (seconds !== workload.spec.maximumExecutionTimeSeconds && !trueCondition(workload, 'Admitted'))
    patch['maximumExecutionTimeSeconds'] = seconds ?? null;
  return Object.keys(patch).length === 0 ? undefined : patch;
}

import { createHash } from 'node:crypto';
import type { Resource } from '../../kube/object.ts';
import { type Job, labelsOf, ownerOf } from '../desired/labels.ts';
import type { GangScheduler } from './scheduler.ts';

/** The gang's minimum size. The scheduler places no worker until at least this many workers fit. */
const minCountOf = ({ spec: { workers } }: Job) => workers.minReplicas ?? workers.replicas;

const nativeSpec = (job: Job) => ({ schedulingPolicy: { gang: { minCount: minCountOf(job) } } });

/** Gang scheduling in kube-scheduler (KEP-4671). */
export const native: GangScheduler = {
  resource: { group: 'scheduling.k8s.io', version: 'v1alpha2', plural: 'podgroups' },
  groupName: (job) => (allowsScheduler(job, 'default-scheduler') ? nameOf(job, nativeSpec(job)) : undefined),
  podGroup: (job, group) => podGroup(native.resource, job, group, nativeSpec(job)),
  join: (pod, podGroupName) => ({ ...pod, spec: { ...pod.spec, schedulingGroup: { podGroupName } } }),
  groupOf: ({ spec }) => spec.schedulingGroup?.podGroupName,
};

const volcanoGroupAnnotation = 'scheduling.k8s.io/group-name';

function volcanoSpec(job: Job) {
  const { workers } = job.spec;
  const queue = workers.template.metadata?.annotations?.['scheduling.volcano.sh/queue-name'] ?? 'default';
  return { minMember: minCountOf(job), queue, priorityClassName: workers.template.spec?.['priorityClassName'] };
}

/** Source: volcano.sh/apis v1.14, pkg/apis/scheduling/v1beta1. */
export const volcano: GangScheduler = {
  resource: { group: 'scheduling.volcano.sh', version: 'v1beta1', plural: 'podgroups' },
  problem({ availability }) {
    if (availability === 'served') return undefined;
    const message = `the PodGroup API of Volcano is ${availability}; install Volcano and upgrade the chart, or change its value gangScheduler`;
    return { reason: 'GangSchedulerUnavailable', message };
  },
  groupName: (job) => (allowsScheduler(job, 'volcano') ? nameOf(job, volcanoSpec(job)) : undefined),
  podGroup: (job, group) => podGroup(volcano.resource, job, group, volcanoSpec(job)),
  join: (pod, group) => ({
    ...pod,
    metadata: { ...pod.metadata, annotations: { ...pod.metadata.annotations, [volcanoGroupAnnotation]: group } },
    spec: { ...pod.spec, schedulerName: 'volcano' },
  }),
  groupOf: ({ metadata }) => metadata.annotations?.[volcanoGroupAnnotation],
};

export const podGroupSchedulers = { auto: [native], volcano: [volcano], none: [] } as const;
export type GangSchedulerName = keyof typeof podGroupSchedulers;

/** Whether the job may use the scheduler `name`. Scheduling fields that the pod template sets take precedence. */
function allowsScheduler({ spec }: Job, name: string): boolean {
  const pod = spec.workers.template.spec;
  return (pod?.['schedulerName'] ?? name) === name && !pod?.['nodeName'] && !pod?.['schedulingGroup'];
}

/** Names the job's PodGroup. Its spec is immutable, so the name includes a hash: a new spec gets a new PodGroup. */
function nameOf({ name, uid }: Job, spec: object): string {
  return `${name}-${createHash('sha256').update(uid).update(JSON.stringify(spec)).digest('hex').slice(0, 10)}`;
}

function podGroup({ group, version }: Resource, job: Job, name: string, spec: object) {
  const metadata = { name, namespace: job.namespace, labels: labelsOf(job, 'worker'), ownerReferences: [ownerOf(job)] };
  return { apiVersion: `${group}/${version}`, kind: 'PodGroup', metadata, spec };
}

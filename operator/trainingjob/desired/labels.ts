import { standbyVariable } from '@hayate/crds/elastic.ts';
import type { OwnerReference } from '@hayate/crds/object-meta.ts';
import { defaultWorkerName } from '@hayate/crds/pod-template.ts';
import type { TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { apiVersion, resource } from '@hayate/crds/trainingjob.ts';
import { configVariable, labels, type WorkerConfig } from '@hayate/crds/worker-config.ts';
import type { Container, Pod } from '../../kube/core.ts';

/** A validated job: its identity and its spec with defaults applied. */
export interface Job {
  name: string;
  namespace: string;
  uid: string;
  generation: number;
  labels?: Record<string, string>;
  annotations?: Record<string, string>;
  spec: TrainingJobSpec;
  /** The maximum number of workers of an elastic job. If set, `spec.workers.replicas` is the current number. */
  maxReplicas?: number;
  /** A smaller memory budget for the retry of a job that ran out of memory. Ignored if `spec.memory.budget` is set. */
  loweredBudget?: string;
  /** The jobs of `spec.dependsOn` that this job has waited for. */
  dependencies?: WorkerConfig['dependencies'];
  /** True on a local cluster, where all pods share a directory and so need no checkpoint volume. */
  hasSharedVolume?: boolean | undefined;
}

export const managedBy = { label: 'app.kubernetes.io/managed-by', value: 'hayate' } as const;

export function labelsOf(
  job: Pick<Job, 'name'>,
  component: 'worker' | 'standby' | 'rendezvous',
): Record<string, string> {
  return {
    'app.kubernetes.io/name': 'hayate',
    'app.kubernetes.io/instance': job.name,
    'app.kubernetes.io/component': component,
    [managedBy.label]: managedBy.value,
    [labels.job]: job.name,
  };
}

/** Whether a pod is a standby pod, which idles to reserve a node for a missing worker. See elastic/standby.ts. */
export function isStandby({ metadata }: Pod): boolean {
  return metadata.labels?.['app.kubernetes.io/component'] === 'standby';
}

/**
 * Finds the worker container by a variable that the operator sets, in a worker's pod or in a standby pod. The worker is
 * not always the first container, because a service mesh may inject a proxy before it.
 */
export function workerContainer({ spec }: Pod): Container | undefined {
  return (
    spec.containers.find(({ env }) => env?.some(({ name }) => name === configVariable || name === standbyVariable)) ??
    spec.containers.find(({ name }) => name === defaultWorkerName) ??
    spec.containers[0]
  );
}

export function selectorOf(job: Pick<Job, 'name'>): string {
  return `${labels.job}=${job.name}`;
}

/** Owner reference that lets the garbage collector delete an object with its job. */
export function ownerOf(job: Pick<Job, 'name' | 'uid'>): OwnerReference {
  return {
    apiVersion,
    kind: resource.kind,
    name: job.name,
    uid: job.uid,
    controller: true,
    blockOwnerDeletion: true,
  };
}

import { hash } from 'node:crypto';
import type { OwnerReference } from '@hayate/crds/object-meta.ts';
import type { TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { apiVersion, resource } from '@hayate/crds/trainingjob.ts';
import { labels } from '@hayate/crds/worker-config.ts';
import type { Pod } from '../../kube/core.ts';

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

/** Labels of the pods that hold a job's nodes during a resize. See elastic/reservations.ts. */
export const reservationLabels = { 'app.kubernetes.io/component': 'reservation', [managedBy.label]: managedBy.value };

export function isReservation({ metadata }: Pod): boolean {
  return metadata.labels?.['app.kubernetes.io/component'] === 'reservation';
}

/**
 * Labels of the pods that test a node. See phases/probes.ts. A probe has the component of a worker, so that a
 * NetworkPolicy for workers also restricts the probe.
 */
export const probeLabels = {
  'app.kubernetes.io/name': 'hayate',
  'app.kubernetes.io/component': 'worker',
  'hayate.dev/probe': 'true',
  [managedBy.label]: managedBy.value,
};

export function isProbe({ metadata }: Pod): boolean {
  return metadata.labels?.['hayate.dev/probe'] !== undefined;
}

/** Stands for `text` in a name or a label value, which allow only a few characters. */
export function shortDigest(text: string): string {
  return hash('sha256', text).slice(0, 10);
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

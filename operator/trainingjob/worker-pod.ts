/* Reads what a worker's pod says about itself. */
import { configVariable, labels, parseRank } from '@hayate/crds/worker-config.ts';
import type { ContainerStatus, Pod } from '../kube/core.ts';
import { workerContainer } from './desired/labels.ts';

/** Worker index of a pod, or −1 if its label is invalid. */
export function indexOf(pod: Pod): number {
  return labelNumber(pod, labels.workerIndex);
}

/** The attempt that created a pod, or −1 if its label is invalid. */
export function attemptOf(pod: Pod): number {
  return labelNumber(pod, labels.attempt);
}

/** Rank of a pod's first process, read from its worker config. Falls back to the worker index. */
export function firstRankOf(pod: Pod): number {
  const variables = pod.spec.containers.flatMap(({ env = [] }) => env);
  const rank = parseRank(variables.find(({ name }) => name === configVariable)?.value ?? '');
  return rank !== undefined && isRank(rank) ? rank : indexOf(pod);
}

/** The API server would refuse a status with a rank that is no 32-bit integer, and the job could then never restart. */
export const isRank = (rank: number) => rank >= 0 && rank < 2 ** 31;

function labelNumber(pod: Pod, label: string): number {
  const text = pod.metadata.labels?.[label] ?? '';
  return /^\d{1,9}$/.test(text) ? Number(text) : -1;
}

export function byName<T extends { name: string }>(items: readonly T[] | undefined): Map<string, T> {
  return new Map(items?.map((item) => [item.name, item]));
}

export function workerStatus(pod: Pod): ContainerStatus | undefined {
  const worker = workerContainer(pod);
  return pod.status?.containerStatuses?.find(({ name }) => name === worker?.name);
}

/** Whether the worker has passed its startup probe, and so listens on its ports. */
export function hasStarted(pod: Pod): boolean {
  return workerStatus(pod)?.started === true;
}

/** Whether the worker's container is running or has run, according to the kubelet. */
export function hasRun(pod: Pod): boolean {
  const { state, lastState } = workerStatus(pod) ?? {};
  return (state?.running ?? state?.terminated ?? lastState?.terminated) !== undefined;
}

export const areApart = (a: Pod, b: Pod) => a.spec.nodeName !== b.spec.nodeName;

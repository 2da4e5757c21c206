import { localPodIp } from '@hayate/crds/host-ports.ts';
import { timestamp } from '@hayate/crds/object-meta.ts';
import type { ContainerStatus } from '@hayate/operator/kube/core.ts';
import type { Pod } from './pod.ts';
import type { ProcessState } from './sync.ts';

export type PodStatus = Status & Required<Pick<Status, 'conditions' | 'containerStatuses'>>;
type Status = NonNullable<Pod['status']>;
type ConditionType = 'PodScheduled' | 'Initialized' | 'ContainersReady' | 'Ready';

/** Derives a pod's status from its first container's process. An unchanged condition keeps its transition time. */
export function podStatus(pod: Pod, process: ProcessState, previous: PodStatus | undefined, nowMs: number): PodStatus {
  const now = timestamp(nowMs);
  const container = pod.spec.containers[0];
  const ready = process.kind === 'running' && process.ready && process.stopping === undefined;
  const notReady = process.kind === 'ended' && process.exitCode === 0 ? 'PodCompleted' : 'ContainersNotReady';
  const condition = (type: ConditionType, holds: boolean): PodStatus['conditions'][number] => {
    const status = holds ? 'True' : 'False';
    const old = previous?.conditions.find((c) => c.type === type && c.status === status);
    const reason = holds ? {} : { reason: notReady };
    return { type, status, ...reason, lastTransitionTime: old?.lastTransitionTime ?? now };
  };
  const ip = process.kind === 'none' ? undefined : localPodIp;
  return {
    phase: phaseOf(process),
    conditions: [
      condition('PodScheduled', true),
      condition('Initialized', true),
      condition('ContainersReady', ready),
      condition('Ready', ready),
    ],
    hostIP: localPodIp,
    ...(ip === undefined ? {} : { podIP: ip, podIPs: [{ ip }] }),
    startTime: process.kind === 'none' ? now : timestamp(process.startedMs),
    qosClass: 'BestEffort',
    containerStatuses: [
      {
        name: container?.name ?? 'worker',
        image: container?.image ?? '',
        imageID: '',
        ready,
        started: process.kind === 'running' && (process.hasStarted === true || process.ready),
        restartCount: 0,
        ...(process.kind === 'running' ? { containerID: `process://${process.pid}` } : {}),
        state: containerState(process),
        lastState: {},
      },
    ],
  };
}

export function unscheduledStatus(message: string, previous: PodStatus | undefined, nowMs: number): PodStatus {
  const old = previous?.conditions.find(({ type, status }) => type === 'PodScheduled' && status === 'False');
  const lastTransitionTime = old?.lastTransitionTime ?? timestamp(nowMs);
  return {
    phase: 'Pending',
    conditions: [{ type: 'PodScheduled', status: 'False', reason: 'Unschedulable', message, lastTransitionTime }],
    qosClass: 'BestEffort',
    containerStatuses: [],
  };
}

function phaseOf(process: ProcessState): string {
  if (process.kind === 'none') return 'Pending';
  if (process.kind === 'running') return 'Running';
  return process.exitCode === 0 ? 'Succeeded' : 'Failed';
}

function containerState(process: ProcessState): NonNullable<ContainerStatus['state']> {
  switch (process.kind) {
    case 'none':
      return process.missing === undefined
        ? { waiting: { reason: 'ContainerCreating' } }
        : { waiting: { reason: 'CreateContainerConfigError', message: process.missing } };
    case 'running':
      return { running: { startedAt: timestamp(process.startedMs) } };
    case 'ended':
      return {
        terminated: {
          exitCode: process.exitCode,
          reason: process.reason,
          ...(process.message === '' ? {} : { message: process.message }),
          startedAt: timestamp(process.startedMs),
          finishedAt: timestamp(process.finishedMs),
        },
      };
  }
}

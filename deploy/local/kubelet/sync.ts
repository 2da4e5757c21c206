import { hasEnded } from '@hayate/operator/kube/core.ts';
import type { Grant } from './gpus.ts';
import type { Pod } from './pod.ts';

/** The state of a pod's process. Times are Unix milliseconds, except `killAtMs`. */
export type ProcessState =
  /** The process has not started. If the pod waits for a ConfigMap or a Secret, `missing` is the message to show. */
  | { kind: 'none'; missing?: string }
  | RunningProcess
  | {
      kind: 'ended';
      startedMs: number;
      finishedMs: number;
      exitCode: number;
      reason: string;
      message: string;
    };

export interface RunningProcess {
  kind: 'running';
  pid: number;
  startedMs: number;
  ready: boolean;
  hasStarted?: boolean;
  /** Set after SIGTERM was sent. `killAtMs` is the time for SIGKILL, on the monotonic clock. */
  stopping?: { graceSeconds: number; killAtMs: number };
  killed?: boolean;
}

export type Action =
  | { kind: 'start' }
  /** The requested devices are unavailable: report the pod as unschedulable. */
  | { kind: 'wait'; message: string }
  /** Send SIGTERM to the process group once, and schedule SIGKILL for `killAtMs`. */
  | { kind: 'terminate'; graceSeconds: number; killAtMs: number }
  | { kind: 'kill' }
  | { kind: 'report' }
  /** Remove the pod from the API with a grace period of 0. */
  | { kind: 'finalize' }
  /** Drop the local record of a pod that is gone from the API. */
  | { kind: 'forget' };

export interface SyncPlan {
  actions: Action[];
  /** Sync again after this delay, even without an event. */
  wakeInMs?: number;
}

const defaultGraceSeconds = 30;

/**
 * Plans the next actions for one pod. Pods of other nodes are ignored.
 * @param pod undefined if the pod is gone from the API
 * @param nowMs monotonic time
 * @param grant the devices that the pod would get if it started now
 */
export function planSync(
  pod: Pod | undefined,
  process: ProcessState,
  nodeName: string,
  nowMs: number,
  grant: Grant,
): SyncPlan {
  if (pod === undefined) return process.kind === 'running' ? killOnce(process) : { actions: [{ kind: 'forget' }] };
  const bound = pod.spec.nodeName ?? '';
  if (bound !== '' && bound !== nodeName) return { actions: [] };
  const deleting = pod.metadata.deletionTimestamp !== undefined;
  switch (process.kind) {
    case 'none':
      if (deleting) return { actions: [{ kind: 'finalize' }] };
      if (hasEnded(pod)) return { actions: [] };
      return {
        actions: grant.ok ? [{ kind: 'start' }, { kind: 'report' }] : [{ kind: 'wait', message: grant.message }],
      };
    case 'running':
      return deleting ? planStop(pod, process, nowMs) : { actions: [{ kind: 'report' }] };
    case 'ended':
      return { actions: deleting ? [{ kind: 'report' }, { kind: 'finalize' }] : [{ kind: 'report' }] };
  }
}

/** Plans the termination of a deleted pod. A later DELETE may shorten the grace period, but never lengthen it. */
function planStop(pod: Pod, process: RunningProcess, nowMs: number): SyncPlan {
  const graceSeconds =
    pod.metadata.deletionGracePeriodSeconds ?? pod.spec.terminationGracePeriodSeconds ?? defaultGraceSeconds;
  const { stopping } = process;
  if (stopping === undefined || graceSeconds < stopping.graceSeconds) {
    const killAtMs = Math.min(nowMs + graceSeconds * 1000, stopping?.killAtMs ?? Number.POSITIVE_INFINITY);
    return { actions: [{ kind: 'terminate', graceSeconds, killAtMs }], wakeInMs: Math.max(0, killAtMs - nowMs) };
  }
  if (nowMs >= stopping.killAtMs) return killOnce(process);
  return { actions: [{ kind: 'report' }], wakeInMs: stopping.killAtMs - nowMs };
}

function killOnce(process: RunningProcess): SyncPlan {
  return { actions: process.killed === true ? [] : [{ kind: 'kill' }] };
}

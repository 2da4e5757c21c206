import type { Goodput, GoodputState } from '@hayate/crds/goodput.ts';
import { timestamp } from '@hayate/crds/object-meta.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { Pod } from '../../kube/core.ts';
import { conditionOf, isFinished, isTrue } from '../conditions.ts';
import type { Observed } from '../observe.ts';
import { scheduledMs } from '../startup.ts';

export const goodputFields = {
  Queued: 'queuedSeconds',
  Starting: 'startingSeconds',
  Training: 'trainingSeconds',
  Recovering: 'recoveringSeconds',
  Suspended: 'suspendedSeconds',
} as const satisfies Record<GoodputState, keyof Goodput>;

/** Updates `status.goodput` only along with a new state or new progress, so that an idle job causes no writes. */
export function withGoodput(observed: Observed, status: TrainingJobStatus): TrainingJobStatus {
  if (observed.deleting || isFinished(observed.status)) return status;
  const { goodput, progress } = observed.status;
  const state = stateOf(status, observed.pods);
  if (goodput !== undefined && goodput.state === state && progress?.time === status.progress?.time) return status;
  const created = observed.stored.metadata.creationTimestamp ?? timestamp(observed.nowMs);
  const { state: _previous, ...totals } = goodputAt(goodput ?? initialGoodput(created), observed.nowMs);
  return { ...status, goodput: { ...totals, ...(state && { state }) } };
}

/** Adds the whole seconds since `goodput.time` to the current state. Totals never decrease if the clock is set back. */
export function goodputAt(goodput: Goodput, nowMs: number): Goodput {
  const sinceMs = Date.parse(goodput.time);
  const seconds = Math.floor((nowMs - sinceMs) / 1000);
  if (goodput.state === undefined || seconds <= 0) return goodput;
  const field = goodputFields[goodput.state];
  return { ...goodput, [field]: goodput[field] + seconds, time: timestamp(sinceMs + seconds * 1000) };
}

function initialGoodput(time: string): Goodput {
  const totals = {
    queuedSeconds: 0,
    startingSeconds: 0,
    trainingSeconds: 0,
    recoveringSeconds: 0,
    suspendedSeconds: 0,
  };
  return { ...totals, time, state: 'Queued' };
}

/** Restarts that do not recover from a failure. */
const queueingReasons = /^(Yielded|PartiallyScheduled|Queued|Preempted|Deactivated|WorkloadDeleted)$/;

function stateOf(status: TrainingJobStatus, pods: readonly Pod[]): GoodputState | undefined {
  if (isFinished(status)) return undefined;
  if (isTrue(status, 'Suspended')) return 'Suspended';
  if (isTrue(status, 'Running')) return 'Training';
  if (status.phase === 'Queued' || status.scheduling?.waitingFor) return 'Queued';
  if (pods.some(({ spec }) => spec.schedulingGates?.length)) return 'Queued';
  const reason = conditionOf(status, 'Restarting')?.reason;
  if (isTrue(status, 'Restarting') && !queueingReasons.test(reason ?? '')) return 'Recovering';
  const scheduled = pods.filter((pod) => !pod.metadata.deletionTimestamp && scheduledMs(pod) !== undefined);
  return scheduled.length === status.workers?.desired ? 'Starting' : 'Queued';
}

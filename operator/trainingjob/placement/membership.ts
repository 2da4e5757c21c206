import { hasEnded, type Pod } from '../../kube/core.ts';
import { conditionOf, isFinished, warning } from '../conditions.ts';
import type { Action, Plan } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import type { GangIntegration } from '../gang/scheduler.ts';
import type { Observed } from '../observe.ts';
import { scheduledMs } from '../startup.ts';
import { restartUncounted } from '../status/end-attempt.ts';
import { completeStatus } from '../status/status.ts';

/** Adds the new pods in `plan` to the job's PodGroup. If the gang scheduler cannot take the job, creates no pods. */
export function joinGang(observed: Observed, job: Job, plan: Plan, { scheduler, api }: GangIntegration): Plan {
  if (isFinished(plan.status) || plan.status.restarts?.nextTime !== undefined) return plan;
  const members = observed.pods.filter(isActive);
  const pending = members.filter((pod) => scheduledMs(pod) === undefined);
  const otherActions = plan.actions.filter(({ kind }) => kind !== 'createPod');
  const createsPods = otherActions.length < plan.actions.length;
  if (pending.length === 0 && !createsPods) return plan;
  const newGroup = scheduler.groupName(job);
  if (newGroup === undefined) return plan;

  // Check for problems only if no pod is scheduled yet. A scheduled pod shows that the scheduler has admitted the job.
  const problem = pending.length === members.length ? scheduler.problem?.(api) : undefined;
  if (problem !== undefined) {
    const isNew = conditionOf(observed.status, 'Running')?.reason !== problem.reason;
    const status = completeStatus(observed, plan.status, [{ type: 'Running', status: false, ...problem }]);
    const events = isNew ? [...plan.events, warning(problem.reason, problem.message)] : plan.events;
    return { ...plan, actions: otherActions, status, events, wait: { for: 'Queue', message: problem.message } };
  }

  // A replacement pod joins the PodGroup of the surviving pods. A new PodGroup would hold only the replacement pod, and
  // so would never reach its minimum number of members.
  const group = members[0] === undefined ? newGroup : scheduler.groupOf(members[0]);
  if (group === undefined) return plan;
  if (api.availability !== 'served') {
    if (pending.every((pod) => scheduler.groupOf(pod) === undefined)) return plan;
    // Without a restart, the pods of the PodGroup would stay pending forever.
    const message = 'the PodGroup API is no longer available; restarting all workers';
    return restartUncounted(observed, job, 'GangSchedulerUnavailable', message);
  }
  const actions = plan.actions.map(
    (action): Action => (action.kind === 'createPod' ? { ...action, pod: scheduler.join(action.pod, group) } : action),
  );
  if (api.store.get(`${job.namespace}/${group}`) !== undefined) return { ...plan, actions };
  const podGroup = scheduler.podGroup(job, group);
  return { ...plan, actions: [{ kind: 'createPodGroup', resource: scheduler.resource, podGroup }, ...actions] };
}

/** True if the pod has neither terminated nor been deleted. */
export function isActive(pod: Pod): boolean {
  return pod.metadata.deletionTimestamp === undefined && !hasEnded(pod);
}

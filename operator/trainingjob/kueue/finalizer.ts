import type { Pod } from '../../kube/core.ts';
import { conditionOf, isBetweenAttempts, isFinished } from '../conditions.ts';
import type { Action, Plan } from '../decision.ts';
import type { Observed } from '../observe.ts';
import { isAwaited } from '../removal.ts';
import { indexOf } from '../restart.ts';

const finalizer = 'hayate.dev/outcome';

const isHeld = (pod: Pod) => pod.metadata.finalizers?.includes(finalizer) === true;

function finalizersPatch({ metadata: { resourceVersion, finalizers = [] } }: Pod, added: string[]) {
  return { metadata: { resourceVersion, finalizers: [...finalizers.filter((each) => each !== finalizer), ...added] } };
}

/**
 * Keeps rank 0's pod from its deletion until its outcome is stored. The job may finish within the grace period, and if
 * a restarting operator missed that, the job would queue for all its GPUs only to report its result.
 */
export function withOutcomeKept(observed: Observed, plan: Plan): Plan {
  const { job, status, pods, deleting } = observed;
  const isStopping = job && !deleting && !isFinished(status) && isBetweenAttempts(status);
  if (!isStopping || !(isFinished(plan.status) || pods.some((pod) => isAwaited(observed, job, pod, false))))
    return { ...plan, actions: [...plan.actions, ...removeFinalizers(pods)] };
  const zero = pods.find((pod) => indexOf(pod) === 0 && /Running|Succeeded/.test(pod.status?.phase ?? ''));
  if (zero === undefined || conditionOf(status, 'Admitted') === undefined) return plan;
  const actions = plan.actions.map((action) =>
    action.kind === 'deletePod' && action.name === zero.metadata.name && action.graceSeconds === undefined
      ? { ...action, patch: finalizersPatch(zero, [finalizer]) }
      : action,
  );
  return { ...plan, actions };
}

export function removeFinalizers(pods: readonly Pod[]): Action[] {
  return pods
    .filter(isHeld)
    .map((pod) => ({ kind: 'patchPod', name: pod.metadata.name, patch: finalizersPatch(pod, []) }));
}

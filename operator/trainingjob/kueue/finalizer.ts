import type { Pod } from '../../kube/core.ts';
import { isBetweenAttempts, isFinished, usesKueue } from '../conditions.ts';
import { type Action, type Plan, withActions } from '../decision.ts';
import type { Observed } from '../observe.ts';
import { isAwaited } from '../removal.ts';
import { indexOf } from '../worker-pod.ts';

const finalizer = 'hayate.dev/outcome';

const hasFinalizer = (pod: Pod) => pod.metadata.finalizers?.includes(finalizer) === true;

function finalizersPatch({ metadata: { resourceVersion, finalizers = [] } }: Pod, added: string[]) {
  return { metadata: { resourceVersion, finalizers: [...finalizers.filter((each) => each !== finalizer), ...added] } };
}

/**
 * Adds a finalizer to rank 0's pod when the pod is deleted gracefully, because training may still finish in the grace
 * period. Without the finalizer, the pod could vanish while the operator is restarting, and the pod's result would be
 * lost. The finished job would then queue for its GPUs again. The finalizer is removed once the job's status holds the
 * result, or once the operator stops waiting for the pods to terminate.
 */
export function keepRank0Pod(observed: Observed, plan: Plan): Plan {
  const { job, status, pods, deleting } = observed;
  const isStopping = job && !deleting && !isFinished(status) && isBetweenAttempts(status);
  // If `plan` marks the job as finished, keep the finalizer for one more reconcile. By then, the job's final status has
  // been stored.
  const isOutcomePending =
    isStopping && (isFinished(plan.status) || pods.some((pod) => isAwaited(observed, pod, false)));
  if (!isOutcomePending) return withActions(plan, removeFinalizers(pods));

  const rank0 = pods.find((pod) => indexOf(pod) === 0 && /Running|Succeeded/.test(pod.status?.phase ?? ''));
  if (rank0 === undefined || !usesKueue(status)) return plan;
  const actions = plan.actions.map((action) =>
    action.kind === 'deletePod' && action.name === rank0.metadata.name && action.graceSeconds === undefined
      ? { ...action, patch: finalizersPatch(rank0, [finalizer]) }
      : action,
  );
  return { ...plan, actions };
}

export function removeFinalizers(pods: readonly Pod[]): Action[] {
  return pods
    .filter(hasFinalizer)
    .map((pod) => ({ kind: 'patchPod', name: pod.metadata.name, patch: finalizersPatch(pod, []) }));
}

import type { Failure } from '@hayate/crds/trainingjob.ts';
import { conditionOf, isFinished, isTrue, runningChangedMs, warning, withConditions } from '../conditions.ts';
import type { Plan } from '../decision.ts';
import { isCausedByLostNode, lossOfNode, lossOfPodNode, nodeLossDetectionMs } from '../failure/lost-nodes.ts';
import type { Observed } from '../observe.ts';

/**
 * Returns the failures since the job stopped training. A failure's timestamp may be slightly earlier than the time at
 * which the Running condition became false. So failures from shortly before that time are included too.
 */
function failuresSinceTraining({ status }: Observed): Failure[] {
  if (isTrue(status, 'Running')) return [];
  const stoppedMs = runningChangedMs(status);
  return (status.failures ?? []).filter(({ time }) => Date.parse(time) > stoppedMs - nodeLossDetectionMs);
}

/** Describes each lost node that still has a pod of the job, or that caused a failure since the job last trained. */
function describeLostNodes(observed: Observed): string[] {
  const { pods, nodes } = observed;
  const failures = failuresSinceTraining(observed).filter(isCausedByLostNode);
  const losses = [
    ...pods.map((pod) => lossOfPodNode(pod, nodes)),
    ...failures.map(({ node }) => lossOfNode(nodes, node)),
  ];
  return [...new Set(losses.flatMap((loss) => loss?.message ?? []))].sort();
}

/** Describes the job's lost nodes. If Kubernetes reports none yet, names the node of an unresponsive worker instead. */
export function describeMissingNodes(observed: Observed): string[] {
  const lost = describeLostNodes(observed);
  const [latest] = failuresSinceTraining(observed);
  const isSilent = latest?.class === 'unresponsive' && latest.node !== undefined;
  return lost.length === 0 && isSilent ? [`the worker on node ${latest.node} has stopped responding`] : lost;
}

/** Sets the NodeLost condition, and emits an event for each newly lost node. */
export function reportLostNodes(observed: Observed, plan: Plan): Plan {
  const before = conditionOf(observed.status, 'NodeLost');
  const lost = isFinished(plan.status) ? [] : describeLostNodes({ ...observed, status: plan.status });
  if (observed.deleting || (lost.length === 0 && before?.status !== 'True')) return plan;
  const named = [...lost.slice(0, maxNamedNodes), ...(lost.length > maxNamedNodes ? ['more nodes are lost'] : [])];
  const condition =
    lost.length === 0
      ? ({ status: false, reason: 'Resolved', message: 'the job no longer waits for a lost node' } as const)
      : ({ status: true, reason: 'NodeLost', message: named.join('; ') } as const);
  const added = named.filter((message) => !before?.message.includes(message));
  return {
    ...plan,
    status: withConditions(plan.status, observed.identity.generation, observed.nowMs, [
      { type: 'NodeLost', ...condition },
    ]),
    events: [...added.map((message) => warning('NodeLost', message)), ...plan.events],
  };
}

/** The maximum number of nodes that the message of the NodeLost condition lists. */
const maxNamedNodes = 6;

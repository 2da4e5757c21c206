/**
 * Reservations keep other jobs from taking a job's nodes while a resize replaces its pods. A reservation is a pod that
 * requests no resources and is bound directly to a node. Its anti-affinity repels the pods of all other jobs. A taint
 * would also work, but the operator has no permission to change nodes.
 */
import { standbyVariable } from '@hayate/crds/elastic.ts';
import { labels } from '@hayate/crds/worker-config.ts';
import { hostnameLabel, type Pod } from '../../kube/core.ts';
import { conditionOf, isBetweenAttempts, isTrue } from '../conditions.ts';
import { type Action, type Plan, withRequeue } from '../decision.ts';
import { auxiliaryPod } from '../desired/auxiliary-pods.ts';
import { reservationLabels, shortDigest } from '../desired/labels.ts';
import { withPreference } from '../failure/avoided-nodes.ts';
import { lossOfPodNode } from '../failure/lost-nodes.ts';
import type { Observed } from '../observe.ts';
import { isActive } from '../placement/membership.ts';
import { isAwaited } from '../removal.ts';
import { attemptOf, indexOf } from '../restart.ts';
import { scheduledMs } from '../startup.ts';
import { isMember } from '../status/status.ts';

/**
 * Labels a new worker pod with a digest of the name of its reserved node. A reservation repels the pods of other jobs,
 * unless they have reserved the same node. Without this exception, two jobs that resize on one node would block each
 * other's pods.
 */
const successorLabel = 'hayate.dev/reserved';
/**
 * After a resize has deleted a job's old pods, the job's nodes stay reserved for the new pods for at most this long.
 */
const handoverSeconds = 60;

/** The name of the reservation that `attempt` leaves for worker `index` of the next attempt. */
const nameOf = (job: string, index: number, attempt: number) => `${job}-r${index}-a${attempt}`;

/** If `plan` resizes the job, adds actions that create the reservations before any pod is deleted. */
export function reserveNodes(observed: Observed, plan: Plan): Plan {
  const { pods, standby, reservations, nodes, status } = observed;
  const isResizing = plan.status.phase === 'Restarting' && conditionOf(plan.status, 'Restarting')?.reason === 'Resized';
  if (!isResizing || !isBetweenAttempts(plan.status)) return plan;
  const existing = new Set(reservations.map(({ metadata }) => metadata.name));
  const creations = [...pods, ...standby]
    .filter((pod) => isActive(pod) && pod.spec.nodeName && lossOfPodNode(pod, nodes) === undefined)
    .map((pod, index) => reservationFor(pod, observed.identity.name, index, status.attempt ?? 0))
    .filter(({ metadata }) => !existing.has(metadata.name));
  return { ...plan, actions: [...creations.map((pod): Action => ({ kind: 'createPod', pod })), ...plan.actions] };
}

function reservationFor(pod: Pod, job: string, index: number, attempt: number): Pod {
  const nodeName = pod.spec.nodeName!;
  const matchExpressions = [
    { key: labels.job, operator: 'NotIn', values: [job] },
    { key: successorLabel, operator: 'NotIn', values: [shortDigest(nodeName)] },
    // Only DaemonSet pods have this label. Do not repel them: the node may need them, and they cannot run elsewhere.
    { key: 'pod-template-generation', operator: 'DoesNotExist' },
  ];
  const repulsion = { labelSelector: { matchExpressions }, namespaceSelector: {}, topologyKey: hostnameLabel };
  return auxiliaryPod(pod, {
    name: nameOf(job, index, attempt),
    labels: { ...reservationLabels, [labels.attempt]: String(attempt) },
    spec: {
      nodeName,
      // The deadline frees the node even if the operator is down.
      activeDeadlineSeconds: 3600,
      affinity: { podAntiAffinity: { requiredDuringSchedulingIgnoredDuringExecution: [repulsion] } },
    },
    container: { env: [{ name: standbyVariable, value: 'true' }] },
  });
}

/** If a node is reserved for a new worker pod, makes the pod prefer that node. */
export function onReservedNode(pod: Pod, { identity, reservations }: Observed): Pod {
  const name = nameOf(identity.name, indexOf(pod), attemptOf(pod) - 1);
  const node = reservations.find(({ metadata }) => metadata.name === name)?.spec.nodeName;
  if (node === undefined) return pod;
  const metadata = { ...pod.metadata, labels: { ...pod.metadata.labels, [successorLabel]: shortDigest(node) } };
  return withPreference({ ...pod, metadata }, [{ key: 'metadata.name', operator: 'In', values: [node] }]);
}

/** Deletes the reservations once all new pods are scheduled, or once the job is no longer resizing. */
export function deleteStaleReservations(observed: Observed, plan: Plan): Plan {
  const { job, pods, reservations, status } = observed;
  if (reservations.length === 0) return plan;
  const newest = Math.max(...reservations.map(attemptOf));
  const size = job?.spec.workers.replicas ?? 0;
  const placed = pods.filter((pod) => isMember(pod, status, size) && scheduledMs(pod) !== undefined);
  const isPlaced = (status.attempt ?? 0) > newest && placed.length === size;
  const isResizing = job !== undefined && !isPlaced && isTrue(plan.status, 'Restarting');
  const isVacating = isResizing && pods.some((pod) => attemptOf(pod) <= newest && isAwaited(observed, pod, false));
  const leftMs = isVacating ? Infinity : observed.timeLeft(`handover ${newest}`, handoverSeconds * 1000);
  const stale = isResizing && leftMs > 0 ? reservations.filter((pod) => attemptOf(pod) < newest) : reservations;
  const deletions = stale.map(
    ({ metadata: { name, uid = '' } }): Action => ({ kind: 'deletePod', name, uid, graceSeconds: 0 }),
  );
  const amended = { ...plan, actions: [...plan.actions, ...deletions] };
  return leftMs > 0 && leftMs < Infinity ? withRequeue(amended, leftMs) : amended;
}

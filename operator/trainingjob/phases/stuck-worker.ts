/**
 * Finds a worker that is stuck on a Ready node, because it cannot start or cannot reach a service. A broken node and an
 * outage have the same symptoms, and only the job's own workers tell them apart. If the same works for a worker on
 * another node, the node is unfit. Otherwise the worker is moved after a timeout, and no node is blamed.
 *
 * Deleting a worker can cost the job its node, because another workload's pending pod may take the node first. The
 * rules for S3 are therefore the most patient: a worker without S3 still trains. See docs/design/node-failures.md.
 */
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { hasEnded, type Pod } from '../../kube/core.ts';
import { hasTrained, hasTrainedSince, isTrue } from '../conditions.ts';
import type { Job } from '../desired/labels.ts';
import { canShrinkBy } from '../elastic/facts.ts';
import { movesSinceTraining, nodesToAvoid, withAvoidedNodes } from '../failure/avoided-nodes.ts';
import { type PendingFailure, podTermination, stuckContainer, unfitNode, withoutBlame } from '../failure/diagnosis.ts';
import { lossOfNode } from '../failure/lost-nodes.ts';
import { lacksStorage } from '../failure/storage-access.ts';
import type { Observed } from '../observe.ts';
import { capacityFor, withoutPinnedNode } from '../placement/competition.ts';
import type { PodFailureReason } from '../reasons.ts';
import { areApart, attemptOf, hasRun, indexOf } from '../worker-pod.ts';

/** Within this time, a kubelet tries three times to start a container. */
const comparisonMs = 35_000;
/** A worker stays for at least this long while its node is the only one of the job that cannot reach S3. */
const storagePatienceMs = 300_000;
/** Without a comparison, a worker is moved after this time. Each move since the job last trained doubles it. */
const firstMoveMs = 60_000;
/** No event tells a job that another node has become free, so the job looks for one at this interval. */
const recheckMs = 30_000;
/**
 * Each stuck worker is compared with all other workers, so only this many are examined at a time. An attempt ends as
 * soon as one of them is due.
 */
const maxExaminedWorkers = 16;

/** What a worker has failed to do. */
interface Symptom {
  pod: Pod;
  reason: PodFailureReason;
  message: string;
  /** Whether the same has worked for another worker. */
  worksFor: (other: Pod) => boolean;
}

/** A stuck worker, and what the other workers of its job experience. */
interface Circumstances {
  symptom: Symptom;
  /** The symptoms of all stuck workers, including this one. */
  symptoms: readonly Symptom[];
  members: readonly Pod[];
}

/** Returns the stuck worker that is due first, if there is one. */
export function stuckWorker(observed: Observed, job: Job, members: readonly Pod[]): PendingFailure | undefined {
  const symptoms = members.flatMap((pod) => symptomOf(observed, pod, members) ?? []);
  const failures = symptoms.slice(0, maxExaminedWorkers).map((symptom) => {
    const decide = symptom.reason === 'StorageUnreachable' ? failureWithoutStorage : failureOf;
    return decide(observed, job, { symptom, symptoms, members });
  });
  // A node that is blamed tells more than a move, so it comes first if both are due.
  const urgencyOf = ({ termination, leftMs }: PendingFailure) => Math.max(leftMs, termination.node ? -1 : 0);
  return failures.toSorted((a, b) => urgencyOf(a) - urgencyOf(b))[0];
}

/** Decides when to replace a worker that cannot start or cannot reach DNS. */
function failureOf(observed: Observed, job: Job, circumstances: Circumstances): PendingFailure {
  const { pod, reason, message } = circumstances.symptom;
  const { nowMs, timeLeft } = observed;
  const termination = podTermination(pod, 'stuck', reason, message, nowMs);
  const stuckMs = -timeLeft(`stuck ${pod.metadata.name}`, 0);
  const witness = witnessOf(observed, job, circumstances);
  if (witness !== undefined)
    return {
      termination: unfitNode(termination, witness),
      leftMs: timeLeft(`unfit ${pod.metadata.name}`, comparisonMs),
    };
  const leftMs = moveAfterMs(observed, job, circumstances) - stuckMs;
  return { termination: withoutBlame(termination), leftMs: Math.min(leftMs, recheckMs) };
}

/** Decides when to replace a worker that cannot reach S3. */
function failureWithoutStorage(observed: Observed, job: Job, circumstances: Circumstances): PendingFailure {
  const { symptom, members } = circumstances;
  const { pod, reason, message } = symptom;
  const termination = podTermination(pod, 'stuck', reason, message, observed.nowMs);
  const stay = { termination: withoutBlame(termination), leftMs: recheckMs };
  const mayBeOutage = members.some((other) => areApart(pod, other) && isWithoutStorage(observed, other));
  // If S3 answers the worker's tries but fails its writes, S3 is throttling or degraded, and the node is not at fault.
  if (mayBeOutage || hasReachedStorage(observed, pod)) return stay;
  // This timer starts when the worker is alone with its fault, and continues if a witness misses a poll.
  const aloneMs = -observed.timeLeft(`alone without storage ${pod.metadata.name}`, 0);
  const after = (patienceMs: number) => Math.min(Math.max(patienceMs, storagePatienceMs) - aloneMs, recheckMs);

  const witness = witnessOf(observed, job, circumstances);
  const hasRoom = hasFreeNode(observed, job, circumstances, witness ? specAfterBlame(observed, job, pod) : pod.spec);
  const workersOnNode = members.filter((other) => !areApart(pod, other)).length;
  if (!hasRoom && !canShrinkBy(observed.status, job, workersOnNode)) return stay;
  if (witness === undefined) return { ...stay, leftMs: after(moveAfterMs(observed, job, circumstances)) };
  const holderMs = isOnlyHolder(observed, pod, members) ? 1000 * job.spec.limits.startupSeconds : 0;
  return { termination: unfitNode(termination, witness), leftMs: after(holderMs) };
}

function isWithoutStorage({ pollAnswers }: Observed, { metadata }: Pod): boolean {
  return pollAnswers.some((answer) => answer.pod === metadata.name && lacksStorage(answer));
}

function hasReachedStorage({ pollAnswers }: Observed, { metadata }: Pod): boolean {
  return pollAnswers.some((answer) => answer.pod === metadata.name && answer.reachesStorage === true);
}

/** Returns a worker on another node that has done what the stuck worker cannot do. */
function witnessOf({ status, nowMs }: Observed, job: Job, { symptom, members }: Circumstances): Pod | undefined {
  const { pod, worksFor } = symptom;
  // A pod is on an avoided node only because no other node had room, so blaming that node again would not help.
  if (nodesToAvoid(job, status, nowMs)?.names.includes(pod.spec.nodeName!)) return undefined;
  return members.find((other) => areApart(pod, other) && worksFor(other));
}

function symptomOf({ status, pollAnswers }: Observed, pod: Pod, members: readonly Pod[]): Symptom | undefined {
  // A sidecar that cannot start does not keep a running worker from training.
  const stuck = hasRun(pod) ? undefined : stuckContainer(pod);
  // A configuration error means a missing Secret or ConfigMap, which would be missing on any node.
  if (stuck !== undefined && stuck.reason !== 'CreateContainerConfigError') {
    // A pod of an earlier attempt may have started before the registry went down, or before its tag was pushed again.
    return { ...stuck, pod, worksFor: (other) => hasRun(other) && attemptOf(other) === attemptOf(pod) };
  }
  const answerOf = ({ metadata }: Pod) => pollAnswers.find((each) => each.pod === metadata.name);
  const { outage, reachesStorage } = answerOf(pod) ?? {};
  if (outage === undefined) return undefined;
  // Only a new group needs DNS, and a name does not resolve until its pod is up.
  if (outage.service === 'DNS' && (isTrue(status, 'Running') || !members.every(hasRun))) return undefined;
  const worksFor = (other: Pod) => reachesStorage === false && answerOf(other)?.reachesStorage === true;
  return { pod, reason: `${outage.service}Unreachable`, message: outage.message, worksFor };
}

/** How long a stuck worker stays on its node if no other worker does better. May be infinite. */
function moveAfterMs(observed: Observed, job: Job, circumstances: Circumstances): number {
  const { status } = observed;
  const { symptom, symptoms, members } = circumstances;
  const { pod } = symptom;
  const startupMs = 1000 * job.spec.limits.startupSeconds;
  const placed = members.filter(({ spec }) => spec.nodeName !== undefined);
  if (placed.length < job.spec.workers.replicas || holdsSteps(status, pod)) return Infinity;
  // Without a free node, the worker returns to its own. That helps only an elastic job, which then shrinks.
  if (!hasFreeNode(observed, job, circumstances, pod.spec)) {
    const affected = [
      ...symptoms.map((each) => each.pod),
      ...members.filter((each) => isWithoutStorage(observed, each)),
    ];
    const isShared = affected.some((other) => areApart(pod, other));
    return job.maxReplicas === undefined || isShared ? Infinity : startupMs;
  }
  // A job that has never trained may have a wrong image or address. After one move, its startup timeout must end it.
  const moves = movesSinceTraining(status).filter((move) => move.class === 'stuck').length;
  return moves > 0 && !hasTrained(status) ? Infinity : Math.min(firstMoveMs * 2 ** moves, startupMs);
}

/** Whether a worker trains, or did so until the job stopped. It may then have steps that are not saved. */
function holdsSteps(status: TrainingJobStatus, { metadata }: Pod): boolean {
  return hasTrainedSince(status, metadata.creationTimestamp);
}

/** Whether no other pod has the unsaved steps. The first and the last worker of an unsharded job keep snapshots. */
function isOnlyHolder({ status }: Observed, pod: Pod, members: readonly Pod[]): boolean {
  if ((status.progress?.sharding ?? 'None') !== 'None' || isTrue(status, 'Running')) return false;
  const keepsSnapshot = (member: Pod) => [0, members.length - 1].includes(indexOf(member));
  const holders = members.filter((member) => keepsSnapshot(member) && holdsSteps(status, member));
  return holders.length === 1 && holders[0] === pod;
}

/**
 * The pod spec that decides where a worker can go once its node is blamed. The new pod has its own list of avoided
 * nodes, and Kueue assigns it another node. The present pod's affinity and assigned node therefore do not apply.
 */
function specAfterBlame({ status, nowMs }: Observed, job: Job, pod: Pod): Pod['spec'] {
  const { affinity = {}, nodeSelector } = (job.spec.workers.template.spec ?? {}) as Partial<Pod['spec']>;
  const unpinned = withoutPinnedNode(pod.spec);
  const spec = { ...unpinned, affinity, nodeSelector: { ...unpinned.nodeSelector, ...nodeSelector } };
  return withAvoidedNodes({ ...pod, spec }, nodesToAvoid(job, status, nowMs)).spec;
}

/**
 * Whether a pod with `spec` might fit on a node without a stuck worker. Only the answer `false` is certain, because the
 * operator sees no pods of other workloads.
 */
function hasFreeNode(observed: Observed, job: Job, { symptoms }: Circumstances, spec: Pod['spec']): boolean {
  const { nodes, pods, otherPods } = observed;
  if (job.hasSharedVolume === true || job.spec.workers.template.spec?.['nodeName']) return false;
  if (nodes === undefined) return true;
  const livePods = [...pods, ...otherPods()].filter((pod) => !hasEnded(pod));
  const tenants = Map.groupBy(livePods, (pod) => pod.spec.nodeName);
  const stuckNodes = new Set(symptoms.map(({ pod }) => pod.spec.nodeName));
  return nodes.list().some((node) => {
    const { name } = node.metadata;
    const isCandidate = !stuckNodes.has(name) && lossOfNode(nodes, name) === undefined;
    return isCandidate && capacityFor(spec, node, tenants.get(name)) > 0;
  });
}

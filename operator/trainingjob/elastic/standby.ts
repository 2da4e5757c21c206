/**
 * An elastic job below its full size has an idle standby pod for each missing worker. A standby pod requests a worker's
 * resources, so an autoscaler adds a node for it. When the pod is scheduled, the job can grow. While another job
 * resizes, pending standby pods are held back, because they would take the nodes that this job frees for a moment.
 */
import { standbyVariable } from '@hayate/crds/elastic.ts';
import { timestamp } from '@hayate/crds/object-meta.ts';
import { configVariable, labels } from '@hayate/crds/worker-config.ts';
import { type Container, hasEnded, type Pod } from '../../kube/core.ts';
import { maxPodsPerReconcile } from '../batches.ts';
import { isFinished, isResizing, isTrue, normal, usesKueue } from '../conditions.ts';
import { type Action, type Plan, withActions, withRequeue } from '../decision.ts';
import { type Job, labelsOf } from '../desired/labels.ts';
import { desiredPod } from '../desired/pod.ts';
import { nodesToAvoid, withAvoidedNodes } from '../failure/avoided-nodes.ts';
import { lossOfPodNode } from '../failure/lost-nodes.ts';
import type { Observed, StoredJob } from '../observe.ts';
import { isHandingOver } from '../other-jobs.ts';
import { mayTakeNodeOf } from '../placement/competition.ts';
import { isActive } from '../placement/membership.ts';
import { removePods } from '../removal.ts';
import { attemptOf } from '../worker-pod.ts';
import { canGrow, hasNewNodes, isFinishing } from './facts.ts';

const avoidedAnnotation = 'hayate.dev/avoided-nodes';
/** The delay before a failed standby pod is replaced. It prevents a busy loop if a node rejects every new pod. */
const retryMs = 60_000;
/** How long a job runs without standby pods after `releaseStandbyPods`. The pause ends early if nodes are added. */
const pauseMs = 3_600_000;
/** How long a job that resizes keeps its nodes, so that other jobs can withdraw their pending pods first. */
const handoverMs = 30_000;

export function createStandbyPods(observed: Observed, job: Job, plan: Plan, image: string): Plan {
  if (!wantsStandbyPods(observed, job) || !canGrow(observed.status) || !canGrow(plan.status)) return plan;
  const { replicas } = job.spec.workers;
  const existing = new Set(observed.standby.map(({ metadata }) => metadata.name));
  const missing = Array.from({ length: job.maxReplicas! - replicas }, (_, at) => replicas + at).filter(
    (index) => !existing.has(standbyPodName(observed, job, index)),
  );
  const pods = missing.slice(0, maxPodsPerReconcile(job)).map((index) => standbyPod(observed, job, index, image));
  // All standby pods select the same nodes, so the first one stands for all.
  if (pods[0] === undefined || isHeldBack(observed, pods[0])) return plan;
  const creations = pods.map((pod): Action => ({ kind: 'createPod', pod }));
  return withActions(plan, creations);
}

/**
 * Deletes outdated or failed standby pods. The standby pods of an ended attempt are kept until the next attempt starts,
 * so that their nodes stay reserved.
 */
export function deleteStaleStandbyPods(observed: Observed, plan: Plan): Plan {
  const { job, status, standby, nodes, timeLeft } = observed;
  // A job with an invalid spec keeps its standby pods until it is suspended.
  if (standby.length === 0 || (job === undefined && !isTrue(status, 'Suspended'))) return plan;
  const avoided = job && avoidedBy(observed, job).join();
  const isStale = (pod: Pod) =>
    job === undefined ||
    !wantsStandbyPods(observed, job) ||
    attemptOf(pod) !== status.attempt ||
    pod.metadata.deletionTimestamp !== undefined ||
    pod.metadata.annotations?.[avoidedAnnotation] !== avoided ||
    lossOfPodNode(pod, nodes) !== undefined ||
    (pod.spec.nodeName === undefined && isHeldBack(observed, pod));
  const retryLeftMs = (pod: Pod) => timeLeft(`retry ${pod.metadata.uid}`, retryMs);
  const failed = standby.filter((pod) => hasEnded(pod) && !isStale(pod));
  const removal = removePods(observed, job, [
    ...standby.filter(isStale),
    ...failed.filter((pod) => retryLeftMs(pod) <= 0),
  ]);
  const delaysMs = [...failed.map(retryLeftMs), removal.requeueAfterMs ?? 0].filter((ms) => ms > 0);
  return delaysMs.reduce(withRequeue, { ...plan, actions: [...removal.actions, ...plan.actions] });
}

function isHeldBack({ otherJobs, nowMs }: Observed, pod: Pod): boolean {
  return otherJobs().some((other) => isHandingOver(other, nowMs) && mayTakeNodeOf(other, pod));
}

/**
 * Keeps the scheduled pods of a job that resizes until no other elastic job has a pending pod that it is about to
 * withdraw. Those are its standby pods, and the replacements that it drops if it shrinks too, as after a shared fault.
 */
export function awaitHandover(observed: Observed, plan: Plan): Plan {
  if (!isResizing(observed.status)) return plan;
  const { pods, stored, otherJobs, podsOf, timeLeft } = observed;
  const isElastic = ({ spec }: StoredJob) => (spec as Partial<Job['spec']>)?.workers?.minReplicas !== undefined;
  const isRival = (pod: Pod) => isActive(pod) && pod.spec.nodeName === undefined && mayTakeNodeOf(stored, pod);
  const hasRival = otherJobs().some((other) => isElastic(other) && podsOf(other).some(isRival));
  if (!hasRival || timeLeft('handover', handoverMs) <= 0) return plan;
  const kept = new Set(pods.filter(({ spec }) => spec.nodeName !== undefined).map(({ metadata }) => metadata.name));
  const actions = plan.actions.filter((action) => action.kind !== 'deletePod' || !kept.has(action.name));
  if (actions.length === plan.actions.length) return plan;
  // The deletion of another job's pod does not wake this job, so the wait is short and repeats.
  const wait = { for: 'Pod', message: 'other elastic jobs are withdrawing their pending pods', leftMs: 500 } as const;
  return { ...plan, actions, wait };
}

/**
 * Starts a pause in which the job has no standby pods, so that other workloads can use the GPUs. Even Pending standby
 * pods are deleted, because they would otherwise take the freed GPUs at once.
 */
export function releaseStandbyPods({ nowMs }: Observed, plan: Plan): Plan {
  const elastic = { ...plan.status.elastic!, standbyReleaseTime: timestamp(nowMs) };
  const message = 'deleting the standby pods, because those that have a node are too few for a larger size';
  return { ...plan, status: { ...plan.status, elastic }, events: [...plan.events, normal('StandbyReleased', message)] };
}

/** Allows standby pods again if `pauseMs` has passed since {@link releaseStandbyPods}, or if nodes were added. */
export function endStandbyPause(observed: Observed, plan: Plan): Plan {
  if (plan.status.elastic?.standbyReleaseTime === undefined) return plan;
  const { standbyReleaseTime, nodeCapacity: _capacity, ...elastic } = plan.status.elastic;
  const leftMs = observed.timeLeft('standby pause', pauseMs, Date.parse(standbyReleaseTime));
  if (leftMs > 0 && !hasNewNodes(observed)) return withRequeue(plan, leftMs);
  return { ...plan, status: { ...plan.status, elastic } };
}

/** Whether the job should have standby pods. False under Kueue, which allows no more pods than it has admitted. */
function wantsStandbyPods({ status }: Observed, { spec, maxReplicas }: Job): boolean {
  const isPaused = status.elastic?.standbyReleaseTime !== undefined;
  const hasStepsLeft = !isFinished(status) && !isFinishing(status) && !spec.suspend;
  return maxReplicas !== undefined && hasStepsLeft && !usesKueue(status) && !isPaused;
}

function avoidedBy({ status, nowMs }: Observed, job: Job): string[] {
  return nodesToAvoid(job, status, nowMs)?.names ?? [];
}

function standbyPodName({ status }: Observed, job: Job, index: number): string {
  return `${job.name}-s${index}-a${status.attempt ?? 0}`;
}

/**
 * Builds a standby pod from a worker pod, without the worker's index and DNS name. The job's label is kept, because
 * anti-affinity rules may select on it.
 */
function standbyPod(observed: Observed, job: Job, index: number, image: string): Pod {
  const attempt = observed.status.attempt ?? 0;
  const names = avoidedBy(observed, job);
  const worker = withAvoidedNodes(
    desiredPod(job, index, attempt, image),
    names.length === 0 ? undefined : { names, required: true },
  );
  const { hostname: _hostname, subdomain: _subdomain, containers, ...spec } = worker.spec;
  const { [labels.workerIndex]: _index, ...ownLabels } = worker.metadata.labels ?? {};
  return {
    ...worker,
    metadata: {
      ...worker.metadata,
      name: standbyPodName(observed, job, index),
      labels: { ...ownLabels, ...labelsOf(job, 'standby') },
      annotations: { ...worker.metadata.annotations, [avoidedAnnotation]: names.join() },
    },
    spec: { ...spec, terminationGracePeriodSeconds: 5, containers: containers.with(0, idleContainer(containers[0]!)) },
  };
}

function idleContainer(worker: Container): Container {
  const {
    readinessProbe: _readiness,
    livenessProbe: _liveness,
    startupProbe: _startup,
    env = [],
    ...container
  } = worker;
  return {
    ...container,
    env: [...env.filter(({ name }) => name !== configVariable), { name: standbyVariable, value: 'true' }],
  };
}

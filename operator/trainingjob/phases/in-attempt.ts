import { deviceOf } from '@hayate/crds/accelerator.ts';
import { publishedPort } from '@hayate/crds/host-ports.ts';
import { podAttemptOf, type Replacement } from '@hayate/crds/recovery.ts';
import { isSharedService } from '@hayate/crds/waiting.ts';
import { portsOf } from '@hayate/crds/worker-ports.ts';
import type { Pod } from '../../kube/core.ts';
import { mergeDiff } from '../../kube/merge-diff.ts';
import { maxActionsPerReconcile } from '../batches.ts';
import { accepted, conditionOf, type DesiredCondition, isFinished, isTrue, normal, warning } from '../conditions.ts';
import type { Action, Plan, PlanSettings, ReportSource } from '../decision.ts';
import { checkpointsPersistent, withCheckpointVolume } from '../desired/checkpoint-volume.ts';
import { withCredentials } from '../desired/credentials.ts';
import type { Job } from '../desired/labels.ts';
import { desiredNetworkPolicy } from '../desired/network-policy.ts';
import { desiredPod } from '../desired/pod.ts';
import { desiredService, serviceRepair } from '../desired/service.ts';
import { canShrinkInstead } from '../elastic/facts.ts';
import { onReservedNode } from '../elastic/reservations.ts';
import { capacityWaitMs, needsAvoidedNodes, softAvoidedNodes, withAvoidedNodes } from '../failure/avoided-nodes.ts';
import { lossOfPodNode, nodeLossDetectionMs } from '../failure/lost-nodes.ts';
import { withRecoveredBudget } from '../failure/policy.ts';
import type { Observed } from '../observe.ts';
import { isRecovering, replacedIn } from '../recovery.ts';
import { isAwaited, removePods, waitForEnd } from '../removal.ts';
import {
  attemptOf,
  causeGraceMs,
  indexOf,
  isOwnFailure,
  isUp,
  podTermination,
  rootCause,
  type Termination,
} from '../restart.ts';
import { hasCurrentConfig, specChangeEvents } from '../spec-change.ts';
import { checkStartup, compilationOf, type Member, preparationOf } from '../startup.ts';
import {
  abandonRecovery,
  allowAvoidedNodes,
  endAttempt,
  releaseNodes,
  rescale,
  restartForCredentials,
  succeed,
} from '../status/end-attempt.ts';
import { completeStatus, countWorkers, isMember, stragglerEvents } from '../status/status.ts';
import { type Group, groupOf } from './group.ts';
import { controlAddressOf, kubeletDelayMs, unresponsiveWorker } from './suspect.ts';
import { unfitNode } from './unfit-node.ts';

/**
 * Decides the next actions for a job whose attempt is under way. At the start of the attempt, missing pods are created.
 * Once all pods have existed at the same time, a missing pod counts as a lost worker and ends the attempt.
 */
export function planAttempt(observed: Observed, job: Job, settings: PlanSettings): Plan {
  const { status, pods } = observed;
  const attempt = status.attempt ?? 0;
  const size = job.spec.workers.replicas;
  if (status.workers !== undefined && status.workers.desired !== size) return rescale(observed, job);

  const group = groupOf(observed, job);
  const { members, missing, wasComplete, terminations } = group;
  const delaysMs: number[] = [];
  const successMs = untilSuccessMs(observed, group);
  const isExiting = successMs !== undefined;
  if (isExiting && successMs <= 0) return succeed(observed, job);
  if (isExiting) delaysMs.push(successMs);
  const [termination, ...more] = isExiting ? [] : terminations;
  if (termination !== undefined) {
    const others = members.filter(({ state: { kind } }) => kind === 'running' || kind === 'waiting').length;
    const first = rootCause([termination, ...more], others, observed.timeLeft('first cause', causeGraceMs));
    if (first.kind === 'known') return endAfterFailure(observed, job, group, first.termination);
    delaysMs.push(first.delayMs);
  }

  const memberPods = members.map(({ pod }) => pod);
  const unresponsive = isExiting ? undefined : unresponsiveWorker(observed, job, memberPods);
  if (unresponsive && unresponsive.leftMs <= 0) return endAfterFailure(observed, job, group, unresponsive.termination);
  const unfit = isExiting ? undefined : unfitNode(observed, memberPods);
  if (unfit && unfit.leftMs <= 0) return endAttempt(observed, job, unfit.termination);
  const problem = rejoinProblem(observed, job, group);
  if (problem && problem.leftMs <= 0) return abandonRecovery(observed, job, problem.message);
  delaysMs.push(...[unresponsive, unfit, problem].flatMap((pending) => pending?.leftMs ?? []));

  if (needsAvoidedNodes(status.avoidedNodes, memberPods) && !canShrinkInstead(observed, job, memberPods)) {
    const waitMs = capacityWaitMs(status, memberPods, observed.nowMs);
    if (waitMs === 0) return allowAvoidedNodes(observed, job, status.avoidedNodes!.names);
    delaysMs.push(waitMs);
  }

  const seemsUp = readinessAmong(members, observed);
  const allReady = members.length === size && members.every(seemsUp);
  const isRunning = isTrue(status, 'Running') || allReady;
  const startup = isRunning ? undefined : checkStartup(observed, job, members);
  if (startup?.kind === 'timedOut') return endAttempt(observed, job, startup.termination);
  if (startup?.kind === 'partiallyScheduled') return releaseNodes(observed, job, startup.message);
  if (startup && startup.leftMs < Infinity) delaysMs.push(startup.leftMs);

  const stale = pods.filter((pod) => !isMember(pod, status, size));
  const removal = removePods(observed, job, stale);
  if (removal.requeueAfterMs !== undefined) delaysMs.push(removal.requeueAfterMs);
  const blocker = stale.find((pod) => isAwaited(observed, pod, status.recovery !== undefined));
  const mayCreate = blocker === undefined && !wasComplete && terminations.length === 0;
  const create: Action[] = [];
  for (const index of mayCreate ? missing.slice(0, maxActionsPerReconcile) : []) {
    if (status.credentials === undefined) return restartForCredentials(observed, job);
    const replacement = replacementOf(observed, job, group, index);
    const pod = withAvoidedNodes(podOf(job, status, index, attempt, settings, replacement), status.avoidedNodes);
    const steered = onReservedNode(withAvoidedNodes(pod, softAvoidedNodes(status, observed.nowMs)), observed);
    create.push({ kind: 'createPod', pod: withCredentials(steered, status.credentials) });
  }

  const conditions =
    startup === undefined
      ? runningConditions(observed, members)
      : [accepted, withOverdue(startup.condition, removal.overdue)];
  const compilation = compilationOf(observed);
  const preparation = preparationOf(observed, !isSharedService(startup?.wait.for));
  const isRejoining = status.recovery !== undefined && !isRunning;
  // While a worker is unresponsive, do not update the worker counts in the status. The other workers become unready one
  // after another, and each change of the counts would cause a status write.
  const counted = unresponsive && status.workers ? status.workers : countWorkers(observed, job);
  const workers = isRejoining ? { ...counted, ready: 0, summary: `0/${size}` } : counted;
  const next = completeStatus(
    observed,
    { ...status, ...(compilation && { compilation }), ...(preparation && { preparation }), workers },
    [...conditions, ...volumeCondition(job, members, settings)],
  );
  const began = isRunning && !isTrue(status, 'Running');
  const weights = conditionOf(next, 'InitialWeightsMatched');
  const isNewMismatch = weights?.status === 'False' && conditionOf(status, 'InitialWeightsMatched')?.status !== 'False';
  const source = reportSource(job, attempt, members, (zero) => isRejoining || !seemsUp(zero));
  const isBlocked = blocker !== undefined && missing.length > 0;
  return {
    wait: isBlocked ? waitForEnd(observed, blocker) : (startup?.wait ?? 'Nothing'),
    actions: [...removal.actions, ...serviceActions(observed, job), ...networkPolicyActions(observed, job), ...create],
    status: withRecoveredBudget(next, job.spec.failurePolicy.backoff.resetAfterSeconds, observed.nowMs),
    events: [
      ...(began ? [normal('Running', `attempt ${attempt}: all workers are ready`)] : []),
      ...(isNewMismatch ? [warning('InitialWeightsMismatch', weights.message)] : []),
      ...specChangeEvents(observed, job, members[0]?.pod),
      ...stragglerEvents(status, next),
    ],
    ...(delaysMs.length > 0 && { requeueAfterMs: Math.min(...delaysMs) }),
    ...(source !== undefined && { reportSource: source }),
  };
}

/**
 * Ends the attempt after a worker's failure. If the worker went silent or was terminated, the real cause may be a lost
 * node, and a lost node does not count against the job. So before it fails the whole job, this function waits to see
 * whether Kubernetes reports a lost node.
 */
function endAfterFailure(observed: Observed, job: Job, { members }: Group, cause: Termination): Plan {
  const { status, nodes, nowMs } = observed;
  const plan = endAttempt(observed, job, cause);
  const running = members.filter(({ state }) => state.kind === 'running').map(({ pod }) => pod);
  const isSilence = (cause.class === 'unresponsive' || cause.class === 'peerLost') && running.length > 0;
  const isNotice = cause.class === 'terminated' && conditionOf(plan.status, 'Failed')?.reason === 'MaxRestartsReached';
  if (nodes === undefined || !(isSilence || isNotice)) return plan;
  // Check the nodes directly, because the operator may not have polled the workers since a node was lost.
  for (const pod of running.filter(({ metadata }) => cause.class === 'peerLost' || metadata.name === cause.pod)) {
    const loss = lossOfPodNode(pod, nodes);
    if (loss) return endAttempt(observed, job, podTermination(pod, 'evicted', loss.reason, loss.message, nowMs));
  }
  const leftMs = observed.timeLeft('node verdict', nodeLossDetectionMs + (isNotice ? shutdownNoticeMs : 0));
  if (!isFinished(plan.status) || leftMs <= 0) return plan;
  const message = `attempt ${status.attempt}: ${cause.message}; the job fails unless Kubernetes reports a lost node`;
  const reason = isNotice ? 'Terminated' : 'Unresponsive';
  const waiting = { type: 'Running', status: isTrue(status, 'Running'), reason, message } as const;
  const wait = { for: 'Workers', message, leftMs } as const;
  return { actions: [], status: completeStatus(observed, status, [waiting]), events: [], wait };
}

/** How long a spot VM keeps running after its termination notice: 2 minutes on AWS, 30 s on Azure and Google Cloud. */
const shutdownNoticeMs = 120_000;

/**
 * How long workers get to exit after rank 0 has succeeded. The wait needs a limit, because a worker that missed rank
 * 0's last message never exits.
 */
const exitMs = 60_000;

/**
 * Returns how long to wait before marking the job as succeeded. Rank 0 exits with 0 only after all ranks have finished
 * and the result is stored. The job then waits only for the workers that can still report an exit code.
 * @returns undefined if rank 0 has not succeeded, or if a worker has failed with an error of its own
 */
function untilSuccessMs(observed: Observed, { members, terminations }: Group): number | undefined {
  const { succeededAttempt, status, nodes } = observed;
  const hasRank0Succeeded =
    succeededAttempt === podAttemptOf(status, 0) ||
    members.some(({ pod, state }) => indexOf(pod) === 0 && state.kind === 'succeeded');
  if (!hasRank0Succeeded || terminations.some(isOwnFailure)) return undefined;
  // If pods are being replaced, succeed at once. A replacement pod would find no running workers to join.
  if (isRecovering(status)) return 0;
  const mayExit = ({ pod, state }: Member) =>
    (state.kind === 'running' || state.kind === 'waiting') && lossOfPodNode(pod, nodes) === undefined;
  return members.some(mayExit) ? observed.timeLeft('exit', exitMs) : 0;
}

/** Returns a readiness test. A running worker on an unreachable node counts as ready if any other worker is ready. */
function readinessAmong(members: readonly Member[], { nodes }: Observed): (member: Member) => boolean {
  const isUnreported = ({ pod }: Member) => lossOfPodNode(pod, nodes) !== undefined;
  const isAnyUp = members.some((member) => isUp(member.state) && !isUnreported(member));
  return (member) => isUp(member.state) || (isAnyUp && member.state.kind === 'running' && isUnreported(member));
}

/**
 * Merges two status conditions. `starting` says why the job has not started, and `overdue` reports an old pod that is
 * stuck in Terminating. The old pod may be the cause of the delay, because it may hold a new pod's volume or quota.
 */
function withOverdue(starting: DesiredCondition, overdue: DesiredCondition | undefined): DesiredCondition {
  return overdue === undefined ? starting : { ...overdue, message: `${starting.message}; ${overdue.message}` };
}

function podOf(
  job: Job,
  { progress, checkpoint }: Observed['status'],
  index: number,
  attempt: number,
  settings: PlanSettings,
  replacement?: Replacement,
): Pod {
  const reached = progress && { step: progress.step, checkpointStep: checkpoint?.step ?? 0 };
  const pod = desiredPod(job, index, attempt, imageOf(job, settings), { reached }, replacement);
  const hasVolume = settings.hasSharedVolume === true;
  return hasVolume ? pod : withCheckpointVolume(pod, index, job.spec.checkpoint);
}

export function imageOf(job: Job, { workerImage, gpuWorkerImage }: PlanSettings): string {
  return (deviceOf(job.spec.workers) === 'cpu' ? undefined : gpuWorkerImage) ?? workerImage;
}

/** The conditions of a running job. The job stays Running if a node is unreachable, as its workers may still run. */
function runningConditions({ status, nodes }: Observed, members: readonly Member[]): DesiredCondition[] {
  const message = `attempt ${status.attempt}: all workers are ready`;
  const running = members.filter(({ state }) => state.kind === 'running');
  const loss = running.map(({ pod }) => lossOfPodNode(pod, nodes)).find(Boolean);
  const outlook = 'the job continues as long as its workers do';
  return [
    accepted,
    loss === undefined
      ? { type: 'Running', status: true, reason: 'AllWorkersReady', message }
      : {
          type: 'Running',
          status: true,
          reason: 'NodeUnreachable',
          message: `attempt ${status.attempt}: ${loss.message}; ${outlook}`,
        },
    { type: 'Restarting', status: false, reason: 'Running', message },
  ];
}

function volumeCondition(
  { spec }: Job,
  members: readonly Member[],
  { hasSharedVolume }: PlanSettings,
): DesiredCondition[] {
  const zero = members.find(({ pod }) => indexOf(pod) === 0);
  return hasSharedVolume === true || zero === undefined ? [] : [checkpointsPersistent(zero.pod, spec.checkpoint)];
}

/** The most workers to poll. Five are enough to identify one faulty node, even if a second node does not answer. */
const maxPolledWorkers = 5;

function reportSource(
  { uid, spec: jobSpec }: Job,
  attempt: number,
  members: readonly Member[],
  isStarting: (zero: Member) => boolean,
): ReportSource | undefined {
  const running = members.filter(({ pod, state }) => state.kind === 'running' && pod.status?.podIP !== undefined);
  const zero = running.find(({ pod }) => indexOf(pod) === 0);
  if (zero === undefined) return undefined;
  const others = running
    .flatMap(({ pod }) => (pod === zero.pod ? [] : pod))
    .sort((a, b) => attemptOf(b) - attemptOf(a) || indexOf(a) - indexOf(b));
  // Prefer rank 0, then the newest replacement pod, then one worker of each node, and then all remaining workers.
  const byNode = Map.groupBy([zero.pod, ...others], ({ spec }) => spec.nodeName);
  const ofEachNode = [...byNode.values()].map(([pod]) => pod!);
  const witnesses = [...new Set([zero.pod, ...others.slice(0, 1), ...ofEachNode, ...others])].slice(
    0,
    maxPolledWorkers,
  );
  const { metrics } = portsOf(jobSpec);
  const workers = witnesses.map((pod) => ({
    pod: pod.metadata.name,
    address: pod.status!.podIP!,
    port: publishedPort(pod, metrics),
  }));
  return { uid, attempt, workers, ...(isStarting(zero) && { isStarting: true }) };
}

function serviceActions(observed: Observed, job: Job): Action[] {
  if (observed.service === undefined) return [{ kind: 'createService', service: desiredService(job) }];
  const patch = serviceRepair(observed.service, job);
  return patch === undefined ? [] : [{ kind: 'patchService', name: job.name, patch }];
}

function networkPolicyActions({ networkPolicy }: Observed, job: Job): Action[] {
  const policy = desiredNetworkPolicy(job);
  if (networkPolicy === undefined) return [{ kind: 'createNetworkPolicy', policy }];
  const spec = mergeDiff(networkPolicy.spec, policy.spec);
  return spec === undefined ? [] : [{ kind: 'patchNetworkPolicy', name: policy.metadata.name, patch: { spec } }];
}

function survivorsOf({ status }: Observed, { members }: Group) {
  return members.filter(({ pod }) => attemptOf(pod) !== status.attempt);
}

/** Tells the replacement pod of worker `index` how to reach the surviving workers. Undefined outside a recovery. */
function replacementOf(observed: Observed, job: Job, group: Group, index: number): Replacement | undefined {
  const { recovery, attempt = 0 } = observed.status;
  if (recovery === undefined) return undefined;
  const survivors = survivorsOf(observed, group).map(({ pod }) => pod);
  const addressOf = (pod: Pod) => controlAddressOf(pod, job);
  const rank0 = survivors.find((pod) => indexOf(pod) === 0);
  const isFirst = index === Math.min(...replacedIn(recovery, attempt));
  return {
    groupAttempt: recovery.groupAttempt,
    survivors: (isFirst ? survivors : survivors.slice(0, 1)).map(addressOf),
    ...(rank0 && { rank0: addressOf(rank0) }),
  };
}

/**
 * Returns a problem that keeps the surviving workers from joining the replacement pods, if there is one. If the problem
 * lasts for another `leftMs`, the recovery is abandoned.
 */
function rejoinProblem(observed: Observed, job: Job, group: Group): { message: string; leftMs: number } | undefined {
  const { status, timeLeft } = observed;
  const survivors = isRecovering(status) ? survivorsOf(observed, group) : [];
  const pod = survivors[0]?.pod;
  if (pod === undefined) return undefined;
  if (!pod.spec.volumes?.some(({ secret }) => secret?.secretName === status.credentials?.secretName))
    return { message: 'the Secret of the running workers was deleted', leftMs: 0 };
  if (group.missing.length > 0 && !hasCurrentConfig(pod, job)) return { message: 'the spec has changed', leftMs: 0 };
  if (!survivors.some(({ state }) => state.kind === 'succeeded')) return undefined;
  return { message: 'other workers have already finished', leftMs: timeLeft('finished survivor', kubeletDelayMs) };
}

/** Finds the ways in which an attempt under way is about to end, and how much time is left until each. */
import { podAttemptOf } from '@hayate/crds/recovery.ts';
import type { Pod } from '../../kube/core.ts';
import { conditionOf, isFinished, isTrue } from '../conditions.ts';
import type { Plan } from '../decision.ts';
import type { Job } from '../desired/labels.ts';
import { canShrinkInstead } from '../elastic/facts.ts';
import { capacityWaitMs, isCrash, needsAvoidedNodes } from '../failure/avoided-nodes.ts';
import {
  causeGraceMs,
  isOwnFailure,
  podTermination,
  rootCause,
  type Termination,
  withoutBlame,
} from '../failure/diagnosis.ts';
import { lossOfPodNode, nodeLossDetectionMs, pressureOfNode, pressureReportMs } from '../failure/lost-nodes.ts';
import type { Observed } from '../observe.ts';
import { isRecovering } from '../recovery.ts';
import { hasCurrentConfig } from '../spec-change.ts';
import type { Member, Startup } from '../startup.ts';
import { abandonRecovery, allowAvoidedNodes, endAttempt, releaseNodes, succeed } from '../status/end-attempt.ts';
import { completeStatus } from '../status/status.ts';
import { hasStarted, indexOf } from '../worker-pod.ts';
import { type Group, survivorsOf } from './group.ts';
import { stuckWorker } from './stuck-worker.ts';
import { kubeletDelayMs, unresponsiveWorker } from './suspect.ts';

/** The attempt ends with `plan` if the cause lasts for another `leftMs`. */
export interface Ending {
  cause: 'success' | 'failure' | 'unresponsive' | 'startup' | 'stuck' | 'rejoin' | 'avoidedNodes';
  leftMs: number;
  plan: () => Plan;
}

/** If several endings are due, the first one applies. `startup` is undefined once the attempt trains. */
export function endingsOf(observed: Observed, job: Job, group: Group, startup: Startup | undefined): Ending[] {
  const success = endBySuccess(observed, job, group);
  const timeout = startup && endByStartup(observed, job, startup);
  if (success !== undefined) return timeout ? [success, timeout] : [success];
  const pods = group.members.map(({ pod }) => pod);
  const silent = unresponsiveWorker(observed, job, pods);
  const stuck = stuckWorker(observed, job, pods);
  const endings: (Ending | undefined)[] = [
    endByFailure(observed, job, group),
    silent && {
      cause: 'unresponsive',
      leftMs: silent.leftMs,
      plan: () => endAfterFailure(observed, job, group, silent.termination),
    },
    endByRejoinProblem(observed, job, group),
    endForAvoidedNodes(observed, job, pods),
    timeout,
    stuck && { cause: 'stuck', leftMs: stuck.leftMs, plan: () => endAttempt(observed, job, stuck.termination) },
  ];
  return endings.filter((ending) => ending !== undefined);
}

/**
 * How long workers get to exit after rank 0 has succeeded. The wait needs a limit, because a worker that missed rank
 * 0's last message never exits.
 */
const exitMs = 60_000;

/**
 * Rank 0 exits with 0 only after all ranks have finished and the result is stored. The job then waits only for the
 * workers that can still report an exit code, and succeeds unless one of them has failed with an error of its own.
 */
function endBySuccess(observed: Observed, job: Job, { members, terminations }: Group): Ending | undefined {
  const { succeededAttempt, status, nodes } = observed;
  const hasRank0Succeeded =
    succeededAttempt === podAttemptOf(status, 0) ||
    members.some(({ pod, state }) => indexOf(pod) === 0 && state.kind === 'succeeded');
  if (!hasRank0Succeeded || terminations.some(isOwnFailure)) return undefined;
  const mayExit = (member: Member) => isLive(member) && lossOfPodNode(member.pod, nodes) === undefined;
  // If pods are being replaced, succeed at once. A replacement pod would find no running workers to join.
  const leftMs = members.some(mayExit) && !isRecovering(status) ? observed.timeLeft('exit', exitMs) : 0;
  return { cause: 'success', leftMs, plan: () => succeed(observed, job) };
}

const isLive = ({ state }: Member) => state.kind === 'running' || state.kind === 'waiting';

/** After a crash at startup, the workers on other nodes get this long to start or to crash too. */
const comparisonMs = 30_000;

function endByFailure(observed: Observed, job: Job, group: Group): Ending | undefined {
  const [termination, ...more] = group.terminations;
  if (termination === undefined) return undefined;
  const live = group.members.filter(isLive).map(({ pod }) => pod);
  const first = rootCause([termination, ...more]);
  const ending = (leftMs: number, cause: Termination): Ending => ({
    cause: 'failure',
    leftMs,
    plan: () => endAfterFailure(observed, job, group, cause),
  });
  // If the workers have reported only lost peers, the actual cause may be in a worker that is still running.
  if (first.class === 'peerLost' && live.length > 0) return ending(observed.timeLeft('cause', causeGraceMs), first);
  if (isTrue(observed.status, 'Running') || !isCrash(first)) return ending(0, first);
  // A container that crashes at startup may do so on every node, as with a missing command. So its node is blamed only
  // if a worker has started on another node.
  const isElsewhere = ({ spec }: Pod) => spec.nodeName !== undefined && spec.nodeName !== first.node;
  if (live.filter(isElsewhere).some(hasStarted)) return ending(0, first);
  return ending(live.some(isElsewhere) ? observed.timeLeft('comparison', comparisonMs) : 0, withoutBlame(first));
}

/** How long a spot VM keeps running after its termination notice: 2 minutes on AWS, 30 s on Azure and Google Cloud. */
const shutdownNoticeMs = 120_000;

/**
 * Ends the attempt after a worker's failure. If the worker went silent or was stopped by a signal, the real cause may
 * be a node that is lost or under pressure, and that does not count against the job. So before it fails the whole job,
 * this function waits to see what Kubernetes reports about the node.
 */
function endAfterFailure(observed: Observed, job: Job, { members }: Group, cause: Termination): Plan {
  const { status, nodes, nowMs } = observed;
  const pressure = pressureOfNode(nodes, cause, cause.timeMs);
  if (pressure) return endAttempt(observed, job, { ...cause, class: 'evicted', ...pressure });
  const running = members.filter(({ state }) => state.kind === 'running').map(({ pod }) => pod);
  const isSilence = (cause.class === 'unresponsive' || cause.class === 'peerLost') && running.length > 0;
  // Check the nodes directly, because the operator may not have polled the workers since a node was lost.
  const suspects = running.filter(({ metadata }) => cause.class === 'peerLost' || metadata.name === cause.pod);
  for (const pod of nodes && isSilence ? suspects : []) {
    const loss = lossOfPodNode(pod, nodes);
    if (loss) return endAttempt(observed, job, podTermination(pod, 'evicted', loss.reason, loss.message, nowMs));
  }

  const plan = endAttempt(observed, job, cause);
  const isSignal = cause.class === 'terminated' || (cause.class === 'killed' && cause.reason !== 'OOMKilled');
  const isOutOfRestarts = conditionOf(plan.status, 'Failed')?.reason === 'MaxRestartsReached';
  if (nodes === undefined || !(isSilence ? isFinished(plan.status) : isSignal && isOutOfRestarts)) return plan;
  const lossMs = nodeLossDetectionMs + (isSilence ? 0 : shutdownNoticeMs);
  const leftMs = observed.timeLeft('node verdict', cause.class === 'killed' ? pressureReportMs : lossMs);
  if (leftMs <= 0) return plan;
  const message = `attempt ${status.attempt}: ${cause.message}; the job fails unless Kubernetes reports a lost node or node pressure`;
  const reason = isSilence ? 'Unresponsive' : 'Terminated';
  const waiting = { type: 'Running', status: isTrue(status, 'Running'), reason, message } as const;
  const wait = { for: 'Workers', message, leftMs } as const;
  return { actions: [], status: completeStatus(observed, status, [waiting]), events: [], wait };
}

/** Abandons a recovery if something keeps the surviving workers from joining the replacement pods. */
function endByRejoinProblem(observed: Observed, job: Job, group: Group): Ending | undefined {
  const { status, timeLeft } = observed;
  const survivors = isRecovering(status) ? survivorsOf(observed, group) : [];
  const pod = survivors[0]?.pod;
  if (pod === undefined) return undefined;
  const ending = (why: string, leftMs = 0): Ending => ({
    cause: 'rejoin',
    leftMs,
    plan: () => abandonRecovery(observed, job, why),
  });
  if (!pod.spec.volumes?.some(({ secret }) => secret?.secretName === status.credentials?.secretName))
    return ending('the Secret of the running workers was deleted');
  if (group.missing.length > 0 && !hasCurrentConfig(pod, job)) return ending('the spec has changed');
  if (!survivors.some(({ state }) => state.kind === 'succeeded')) return undefined;
  return ending('other workers have already finished', timeLeft('finished survivor', kubeletDelayMs));
}

function endForAvoidedNodes(observed: Observed, job: Job, pods: readonly Pod[]): Ending | undefined {
  const { status, nowMs } = observed;
  if (!needsAvoidedNodes(status.avoidedNodes, pods) || canShrinkInstead(observed, job, pods)) return undefined;
  const plan = () => allowAvoidedNodes(observed, job, status.avoidedNodes!.names);
  return { cause: 'avoidedNodes', leftMs: capacityWaitMs(status, pods, nowMs), plan };
}

function endByStartup(observed: Observed, job: Job, startup: Startup): Ending | undefined {
  if (startup.kind === 'waiting') return undefined;
  const plan = () =>
    startup.kind === 'timedOut'
      ? endAttempt(observed, job, startup.termination)
      : releaseNodes(observed, job, startup.message);
  return { cause: 'startup', leftMs: 0, plan };
}

import { isDeepStrictEqual } from 'node:util';
import { hangLimitSeconds } from '@hayate/crds/hang-limit.ts';
import { timestamp } from '@hayate/crds/object-meta.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { isSharedService } from '@hayate/crds/waiting.ts';
import { describeSlowest } from '@hayate/crds/worker-report.ts';
import type { Pod } from '../kube/core.ts';
import { type DesiredCondition, hasTrained, startMessage } from './conditions.ts';
import type { Wait } from './decision.ts';
import type { Job } from './desired/labels.ts';
import { hashToUnit } from './failure/backoff.ts';
import {
  isUp,
  podTermination,
  stuckContainer,
  type Termination,
  unfitNode,
  type WorkerState,
  withoutBlame,
} from './failure/diagnosis.ts';
import { storageAdvice } from './failure/storage-access.ts';
import { isPullError, schedulingFailureOf } from './kubernetes-messages.ts';
import type { Observed } from './observe.ts';
import { areApart, attemptOf, byName, hasRun } from './worker-pod.ts';

export interface Member {
  pod: Pod;
  state: WorkerState;
}

/** The caller should check the attempt again after `leftMs`, which may be infinite. */
export interface Starting {
  kind: 'waiting';
  wait: Wait;
  condition: DesiredCondition;
  leftMs: number;
}

export type Startup =
  | Starting
  /** Only some workers were scheduled within the timeout. */
  | { kind: 'partiallyScheduled'; message: string }
  | { kind: 'timedOut'; termination: Termination };

/**
 * If a job's image still cannot be pulled at the startup timeout, the job fails permanently. This rule applies only if
 * `startupSeconds` is at least this value, which gives the kubelet time to try five pulls. With a shorter timeout, the
 * pull error may be transient, so the job restarts instead of failing.
 */
const minImagePullSeconds = 300;

/** Every new pod waits briefly for Kueue or for its sandbox. Only a wait longer than this is reported. */
const usualDelayMs = 10_000;

/**
 * Checks an attempt that is not training yet. The `limits.startupSeconds` timeout starts when the last worker is
 * scheduled. The timeout is reset whenever a rank reports progress or an outage ends.
 *
 * If only some workers get scheduled, the job releases its nodes `startupSeconds` after the first worker was scheduled.
 * This also ends a deadlock if a workload that the operator cannot see is waiting for those nodes.
 */
export function checkStartup(
  observed: Observed,
  job: Job,
  members: readonly Member[],
  hasOtherImage: boolean,
): Startup {
  const { attempt = 0, recovery, attemptStartTime } = observed.status;
  const size = job.spec.workers.replicas;
  const seconds = job.spec.limits.startupSeconds;
  // Pods that survived a failure were scheduled in an earlier attempt. Count them as scheduled at this attempt's start.
  const earliestMs = recovery && attemptStartTime ? Date.parse(attemptStartTime) : 0;
  const times = members.flatMap(({ pod }) => scheduledMs(pod) ?? []).map((ms) => Math.max(ms, earliestMs));
  const { obstacle, recheckMs } = findObstacle(observed, members);
  const condition = startingCondition(attempt, size, obstacle?.message, compilationOf(observed));
  const waiting = (wait: Wait, leftMs = Infinity) =>
    ({ kind: 'waiting', wait, condition, leftMs: Math.min(leftMs, recheckMs) }) as const;

  if (times.length < size) {
    // If a pod is refused, `afterRejection` must end the attempt first, or a partly refused job would restart forever.
    // Timestamps have whole seconds, so both deadlines are often equal without the extra second. A recovery gets no
    // extra second, so a refused replacement first restarts the whole job.
    const extraMs = members.length < size && recovery === undefined ? 1000 : 0;
    const timeoutMs = seconds * 1000 + extraMs;
    const leftMs = times.length === 0 ? Infinity : observed.timeLeft('scheduling', timeoutMs, Math.min(...times));
    const unplaced = obstacle?.for === 'Pod' ? undefined : obstacle;
    if (leftMs > 0) return waiting(unplaced ?? waitForScheduler(attempt), leftMs);
    const cause = observed.status.waiting?.message;
    const message = `attempt ${attempt}: after ${seconds} s (limits.startupSeconds) only ${times.length} of ${size} workers were scheduled (${cause})`;
    return { kind: 'partiallyScheduled', message };
  }
  const outage = obstacle?.for !== 'Pod' && isSharedService(obstacle?.for) ? obstacle : undefined;
  if (outage && hasTrained(observed.status)) return waiting(outage);
  const progressMs = Date.parse(preparationOf(observed, !outage)?.time ?? '') || 0;
  // A survivor can rejoin only when its GPU has finished the queued passes.
  const startupSeconds = hangLimitSeconds(seconds, recovery && Number(observed.status.progress?.passSeconds));
  const leftMs = observed.timeLeft('startup', startupSeconds * 1000, Math.max(...times, progressMs));
  if (leftMs <= 0)
    return { kind: 'timedOut', termination: startupTimeout(observed, job, members, hasOtherImage, outage?.message) };
  if (outage) return waiting(outage, leftMs);
  const hasRunAll = members.every(({ pod }) => hasRun(pod));
  const workerActivity = describeSlowest(observed.preparation) ?? 'the workers run, and have not begun to train';
  const usual = hasRunAll ? workerActivity : 'the kubelets are starting the workers';
  const message = obstacle?.message ?? `attempt ${attempt}: ${usual}`;
  return waiting({ for: hasRunAll ? 'Workers' : 'Pod', message, leftMs }, leftMs);
}

export function waitForScheduler(attempt: number): Wait {
  return { for: 'Node', message: `attempt ${attempt}: not all pods are scheduled yet` };
}

/** What keeps an attempt from starting, as reported by Kubernetes or by a worker. */
type Obstacle = Exclude<Wait, { leftMs: number }> | { for: 'Pod'; message: string };

/**
 * Returns the first obstacle to startup. A pod that has waited only briefly does not count as an obstacle yet. It may
 * become an obstacle after the returned `recheckMs`, so the caller should check again then.
 */
function findObstacle(observed: Observed, members: readonly Member[]): { obstacle?: Obstacle; recheckMs: number } {
  const { status, pollAnswers } = observed;
  const { attempt = 0, avoidedNodes } = status;
  const avoiding = avoidedNodes?.required ? `; avoiding ${avoidedNodes.names.join(', ')} after recent failures` : '';
  const describe = (pod: string, problem: string) => `attempt ${attempt}: ${pod} is waiting: ${problem}`;
  let recheckMs = Infinity;
  // Check unscheduled pods first, since the job cannot start until every pod has a node.
  const ordered = members.toSorted((a, b) => Number(isScheduled(a.pod)) - Number(isScheduled(b.pod)));
  for (const { pod, state } of ordered) {
    if (state.kind !== 'waiting') continue;
    const problem = state.problem ?? kubeletProblem(pod);
    if (problem === undefined) continue;
    const subject = waitCauseOf(pod, status);
    const isUsual = subject === 'Queue' || state.problem === undefined;
    const sinceMs = scheduledMs(pod) ?? Date.parse(pod.metadata.creationTimestamp ?? '');
    const leftMs = isUsual ? observed.timeLeft('usual delay', usualDelayMs, sinceMs) : 0;
    if (leftMs <= 0)
      return { obstacle: { for: subject, message: describe(pod.metadata.name, problem + avoiding) }, recheckMs };
    recheckMs = Math.min(recheckMs, leftMs);
  }
  const { pod = '', outage } = pollAnswers.find((each) => each.outage !== undefined) ?? {};
  // Report an outage only once all workers run. Until then, a failed DNS lookup may just mean that a pod is not up yet.
  if (outage === undefined || !members.every((member) => hasRun(member.pod))) return { recheckMs };
  const isNewDnsOutage = outage.service === 'DNS' && status.waiting?.for !== 'DNS';
  const leftMs = isNewDnsOutage ? observed.timeLeft('new name', usualDelayMs) : 0;
  if (leftMs > 0) return { recheckMs: Math.min(recheckMs, leftMs) };
  const advice = storageAdvice(observed);
  const problem = advice === undefined ? outage.message : `${advice} (${outage.message})`;
  return { obstacle: { for: outage.service, message: describe(pod, problem) }, recheckMs };
}

const isScheduled = (pod: Pod) => scheduledMs(pod) !== undefined;

/**
 * Returns what a pod is waiting for. If the job has trained before, its image is known to exist. An image pull error
 * then counts as a registry outage.
 */
function waitCauseOf(pod: Pod, status: TrainingJobStatus): Obstacle['for'] {
  if (isScheduled(pod)) return isPullError(stuckContainer(pod)?.reason) && hasTrained(status) ? 'Registry' : 'Pod';
  if (pod.status?.conditions?.some(({ reason }) => reason === 'SchedulingGated')) return 'Queue';
  return schedulingFailureOf(pod)?.blamesVolume ? 'Volume' : 'Node';
}

/**
 * Returns the current attempt's startup progress, and the time at which the progress last changed. Both are kept in the
 * job's status, so they survive an operator restart.
 * @param isUnhindered true if no shared service, such as DNS, is down. The end of an outage counts as progress.
 */
export function preparationOf(observed: Observed, isUnhindered: boolean): TrainingJobStatus['preparation'] {
  const { status, preparation: reported, nowMs } = observed;
  const known = status.preparation?.attempt === status.attempt ? status.preparation : undefined;
  if (isUnhindered && isSharedService(status.waiting?.for))
    return { ...known, attempt: status.attempt ?? 0, time: timestamp(nowMs) };
  if (reported === undefined || reported.attempt !== status.attempt) return known;
  // A change of the slowest rank is not progress, because that rank may have become the slowest by hanging.
  const countsOf = (preparation: object) => ({ ...preparation, slowestRank: 0, phase: '', time: '' });
  const isSame = known !== undefined && isDeepStrictEqual(countsOf(known), countsOf(reported));
  return { ...reported, time: isSame ? known.time : timestamp(nowMs) };
}

/** The progress of rank 0's compilation, such as `3/10 executables`. Undefined unless rank 0 is compiling. */
function compilationOf(observed: Observed): string | undefined {
  const { compiledExecutables: done, totalExecutables: total } = preparationOf(observed, false) ?? {};
  return done === total ? undefined : `${done}/${total} executables`;
}

/** Time at which a pod was scheduled, or undefined if it has no node. */
export function scheduledMs({ metadata, spec, status }: Pod): number | undefined {
  const condition = status?.conditions?.find(({ type }) => type === 'PodScheduled');
  if (condition?.status === 'False') return undefined;
  const hasNode = condition !== undefined || (spec.nodeName ?? '') !== '' || status?.containerStatuses !== undefined;
  if (!hasNode) return undefined;
  const known = [condition?.lastTransitionTime, status?.startTime, metadata.creationTimestamp];
  return known.map((time) => Date.parse(time ?? '')).find((ms) => !Number.isNaN(ms));
}

function startingCondition(
  attempt: number,
  size: number,
  obstacle: string | undefined,
  compilation: string | undefined,
): DesiredCondition {
  const notRunning = { type: 'Running', status: false } as const;
  if (obstacle !== undefined) return { ...notRunning, reason: 'Waiting', message: obstacle };
  if (compilation === undefined) return { ...notRunning, reason: 'Starting', message: startMessage(attempt, size) };
  return { ...notRunning, reason: 'Compiling', message: `attempt ${attempt}: compiling, ${compilation}` };
}

const unreadyAdvice =
  'its container is running; if its log does not say why it was not ready, check that no NetworkPolicy keeps the workers from connecting to each other';

/**
 * Attributes a startup timeout to the worker that held up the start. If that worker's container cannot start and the
 * job has never trained, the manifest is probably wrong. The job then fails, so that retries do not occupy nodes.
 * @param hasOtherImage whether the job has the image of another operator, which its next attempt may leave
 * @param outage a worker's error message about a service that does not answer
 */
function startupTimeout(
  observed: Observed,
  job: Job,
  members: readonly Member[],
  hasOtherImage: boolean,
  outage?: string,
): Termination {
  const { status, nowMs } = observed;
  const compilation = compilationOf(observed);
  const advice = compilation ? `compilation stalled at ${compilation}; raise the limit` : unreadyAdvice;
  const waiting = members.filter(({ state }) => state.kind === 'waiting');
  const stuck = waiting.find(({ pod }) => stuckContainer(pod) !== undefined);
  const { pod, state } = (stuck ?? waiting[0] ?? members.find((member) => !isUp(member.state)) ?? members[0]) as Member;
  const problem = state.kind === 'waiting' ? (state.problem ?? kubeletProblem(pod)) : (outage ?? advice);
  const { startupSeconds } = job.spec.limits;
  const late = `not ready within limits.startupSeconds (${startupSeconds} s)`;
  const slowest = describeSlowest(observed.preparation);
  const details = [slowest, problem].filter((each) => each !== undefined).join('; ');
  const message = details === '' ? late : `${late}: ${details}`;
  if (stuck !== undefined && !hasTrained(status) && !hasOtherImage && startupSeconds >= minImagePullSeconds)
    return podTermination(pod, 'configuration', 'ContainerCannotStart', message, nowMs);
  const termination = podTermination(pod, 'startupTimeout', 'StartupTimeout', message, nowMs);
  if (state.kind !== 'waiting') {
    // If a worker on another node is ready, this pod's node may be at fault. Otherwise all nodes were held up alike.
    const isCompared = members.some((other) => areApart(pod, other.pod) && isUp(other.state));
    return isCompared ? termination : withoutBlame(termination);
  }
  // The pull, the sandbox, a volume or an init container hangs. A pod compares with this one only if it had to do all
  // of that too, and at the same time. For example, rank 0 may be alone in mounting the checkpoint volume.
  const claimCount = ({ spec }: Pod) => spec.volumes?.filter((volume) => volume.persistentVolumeClaim).length ?? 0;
  const isComparable = (other: Pod) => attemptOf(other) === attemptOf(pod) && claimCount(other) >= claimCount(pod);
  const witness = members.find((other) => areApart(pod, other.pod) && hasRun(other.pod) && isComparable(other.pod));
  const isAvoided = status.avoidedNodes?.names.includes(pod.spec.nodeName!);
  // If a job that has never trained hangs again, its spec may be at fault, as when all workers mount one ReadWriteOnce
  // claim. The restart must then count.
  const hasHungBefore = !hasTrained(status) && status.failures?.some(({ reason }) => reason === 'StartupTimeout');
  if (witness && stuck === undefined && !isAvoided && !hasHungBefore) return unfitNode(termination, witness.pod);
  return withoutBlame(hasTrained(status) && stuck === undefined ? { ...termination, class: 'stuck' } : termination);
}

/**
 * How long a job waits before it retries after releasing its nodes. The delay is at most `limits.startupSeconds` and
 * the maximum backoff. It is jittered per job and attempt, so that competing jobs do not collide again.
 */
export function rescheduleDelayMs({ uid, spec: { limits, failurePolicy } }: Job, attempt: number): number {
  const maxDurationMs = Math.min(limits.startupSeconds, failurePolicy.backoff.maxSeconds) * 1000;
  return Math.round(maxDurationMs * hashToUnit(`${uid}/${attempt}`));
}

/**
 * Describes a pod that waits for an init container or has no sandbox yet. The kubelet reports the cause of the latter
 * only in an event, and the operator has no permission to read events.
 */
function kubeletProblem({ metadata: { name }, spec, status }: Pod): string | undefined {
  const initContainers = byName(spec.initContainers);
  const isSidecar = (container: string) => initContainers.get(container)?.restartPolicy;
  const init = status?.initContainerStatuses?.find(
    (each) => each.state?.running && !(isSidecar(each.name) && each.started),
  );
  if (init) return `init container ${init.name} holds it up; kubectl logs ${name} -c ${init.name} shows why`;
  const type = 'PodReadyToStartContainers';
  const lacksSandbox = status?.conditions?.some((each) => each.type === type && each.status === 'False');
  return lacksSandbox
    ? `the kubelet has not started it (${type} is False); kubectl describe pod ${name} shows why`
    : undefined;
}

import { timestamp } from '@hayate/crds/object-meta.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { isSharedService } from '@hayate/crds/waiting.ts';
import { describeSlowest } from '@hayate/crds/worker-config.ts';
import type { Pod } from '../kube/core.ts';
import { type DesiredCondition, hasTrained, startMessage } from './conditions.ts';
import type { Wait } from './decision.ts';
import type { Job } from './desired/labels.ts';
import { hashToUnit } from './failure/backoff.ts';
import { isPullError, schedulingFailureOf } from './kubernetes-messages.ts';
import type { Observed } from './observe.ts';
import { hasRun, isUp, podTermination, stuckContainer, type Termination, type WorkerState } from './restart.ts';

export interface Member {
  pod: Pod;
  state: WorkerState;
}

/** State of an attempt that is not training yet. */
export type Startup =
  /** Check again after `leftMs`, which may be infinite. */
  | { kind: 'waiting'; wait: Wait; condition: DesiredCondition; leftMs: number }
  /** Only some workers were scheduled within the timeout. */
  | { kind: 'partiallyScheduled'; message: string }
  | { kind: 'timedOut'; termination: Termination };

/**
 * Minimum time before image pull errors fail a job, enough for five pulls. If `startupSeconds` is shorter, the job
 * restarts instead.
 */
const minImagePullSeconds = 300;

/** Only longer waits are reported, since Kueue briefly gates every new pod and a kubelet must create its sandbox. */
const usualDelayMs = 10_000;

/**
 * Checks an attempt that is not training yet. The `limits.startupSeconds` timeout starts when the last worker is
 * scheduled, and again whenever any rank reports progress or an outage ends. A partially scheduled job releases its
 * nodes `startupSeconds` after its first worker was scheduled. This also breaks deadlocks with workloads that the
 * operator cannot see.
 */
export function checkStartup(observed: Observed, job: Job, members: readonly Member[]): Startup {
  const { attempt = 0, recovery, attemptStartTime } = observed.status;
  const size = job.spec.workers.replicas;
  const seconds = job.spec.limits.startupSeconds;
  // Survivors were scheduled in an earlier attempt, so count them as scheduled when this attempt started.
  const earliestMs = recovery && attemptStartTime ? Date.parse(attemptStartTime) : 0;
  const times = members.flatMap(({ pod }) => scheduledMs(pod) ?? []).map((ms) => Math.max(ms, earliestMs));
  const compilation = compilationOf(observed);
  const { obstacle, recheckMs } = findObstacle(observed, members);
  const condition = startingCondition(attempt, size, obstacle?.message, compilation);
  const waiting = (wait: Wait, leftMs = Infinity) =>
    ({ kind: 'waiting', wait, condition, leftMs: Math.min(leftMs, recheckMs) }) as const;

  if (times.length < size) {
    const leftMs = times.length === 0 ? Infinity : observed.timeLeft('scheduling', seconds * 1000, Math.min(...times));
    const unplaced = obstacle?.for === 'Pod' ? undefined : obstacle;
    if (leftMs > 0) return waiting(unplaced ?? waitForScheduler(attempt), leftMs);
    const cause = observed.status.waiting?.message;
    const message = `attempt ${attempt}: after ${seconds} s (limits.startupSeconds) only ${times.length} of ${size} workers were scheduled (${cause})`;
    return { kind: 'partiallyScheduled', message };
  }
  const outage = obstacle?.for !== 'Pod' && isSharedService(obstacle?.for) ? obstacle : undefined;
  if (outage && hasTrained(observed.status)) return waiting(outage);
  const progressMs = [compilation, preparationOf(observed, !outage)].map((each) => (each ? Date.parse(each.time) : 0));
  const leftMs = observed.timeLeft('startup', seconds * 1000, Math.max(...times, ...progressMs));
  if (leftMs <= 0) return { kind: 'timedOut', termination: startupTimeout(observed, job, members, outage?.message) };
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

/** A reason, reported by Kubernetes or a worker, why an attempt's startup does not proceed. */
type Obstacle = Exclude<Wait, { leftMs: number }> | { for: 'Pod'; message: string };

/** Returns the first obstacle, and the time after which a delay that is still normal would become an obstacle. */
function findObstacle(observed: Observed, members: readonly Member[]): { obstacle?: Obstacle; recheckMs: number } {
  const { status, testimonies } = observed;
  const { attempt = 0, avoidedNodes } = status;
  const avoiding = avoidedNodes?.required ? `; avoiding ${avoidedNodes.names.join(', ')} after recent failures` : '';
  const describe = (pod: string, problem: string) => `attempt ${attempt}: ${pod} is waiting: ${problem}`;
  let recheckMs = Infinity;
  // A pod without a node comes first, since the job cannot start without it.
  const ordered = members.toSorted((a, b) => Number(isScheduled(a.pod)) - Number(isScheduled(b.pod)));
  for (const { pod, state } of ordered) {
    if (state.kind !== 'waiting') continue;
    const problem = state.problem ?? sandboxProblem(pod);
    if (problem === undefined) continue;
    const subject = waitCauseOf(pod, status);
    const isUsual = subject === 'Queue' || state.problem === undefined;
    const sinceMs = scheduledMs(pod) ?? Date.parse(pod.metadata.creationTimestamp ?? '');
    const leftMs = isUsual ? observed.timeLeft('usual delay', usualDelayMs, sinceMs) : 0;
    if (leftMs <= 0)
      return { obstacle: { for: subject, message: describe(pod.metadata.name, problem + avoiding) }, recheckMs };
    recheckMs = Math.min(recheckMs, leftMs);
  }
  const { pod = '', outage } = testimonies.find((each) => each.outage !== undefined) ?? {};
  // Report an outage only once all workers run, since a lookup of a pod that has not started can look like one.
  if (outage === undefined || !members.every((member) => hasRun(member.pod))) return { recheckMs };
  const isNewDnsOutage = outage.service === 'DNS' && status.waiting?.for !== 'DNS';
  const leftMs = isNewDnsOutage ? observed.timeLeft('new name', usualDelayMs) : 0;
  if (leftMs > 0) return { recheckMs: Math.min(recheckMs, leftMs) };
  return { obstacle: { for: outage.service, message: describe(pod, outage.message) }, recheckMs };
}

const isScheduled = (pod: Pod) => scheduledMs(pod) !== undefined;

/** What a pod waits for. A pull error counts as a registry outage only if the job has trained with that image. */
function waitCauseOf(pod: Pod, status: TrainingJobStatus): Obstacle['for'] {
  if (isScheduled(pod)) return isPullError(stuckContainer(pod)?.reason) && hasTrained(status) ? 'Registry' : 'Pod';
  if (pod.status?.conditions?.some(({ reason }) => reason === 'SchedulingGated')) return 'Queue';
  return schedulingFailureOf(pod)?.blamesVolume ? 'Volume' : 'Node';
}

type Compilation = TrainingJobStatus['compilation'];

/** Compilation progress of the current attempt. The status stores it, so that a restarted operator knows its time. */
export function compilationOf({ status, compilation: reported, nowMs }: Observed): Compilation {
  const known = status.compilation?.attempt === status.attempt ? status.compilation : undefined;
  if (reported === undefined || reported.attempt !== status.attempt) return known;
  const { attempt, done, cached, total } = reported;
  return known?.done === done && known.total === total
    ? known
    : { attempt, done, cached, total, time: timestamp(nowMs) };
}

/**
 * Like {@link compilationOf}, for tokenizing, planning, downloading and loading.
 * @param isUnhindered true if no shared service is down. The end of an outage counts as progress.
 */
export function preparationOf(observed: Observed, isUnhindered: boolean): TrainingJobStatus['preparation'] {
  const { status, preparation: reported, nowMs } = observed;
  const known = status.preparation?.attempt === status.attempt ? status.preparation : undefined;
  if (isUnhindered && isSharedService(status.waiting?.for))
    return { ...known, attempt: status.attempt ?? 0, time: timestamp(nowMs) };
  if (reported === undefined || reported.attempt !== status.attempt) return known;
  const counts = ['advances', 'tokenizedRows', 'estimatedPlans', 'downloadedBytes', 'loadedTensors'] as const;
  const isSame = known !== undefined && counts.every((count) => known[count] === reported[count]);
  return { ...reported, time: isSame ? known.time : timestamp(nowMs) };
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
  compilation: Compilation,
): DesiredCondition {
  const notRunning = { type: 'Running', status: false } as const;
  if (obstacle !== undefined) return { ...notRunning, reason: 'Waiting', message: obstacle };
  const { done = 0, total = 0 } = compilation ?? {};
  if (done === total) return { ...notRunning, reason: 'Starting', message: startMessage(attempt, size) };
  return { ...notRunning, reason: 'Compiling', message: `attempt ${attempt}: compiling, ${done}/${total} executables` };
}

const unreadyAdvice =
  'its container is running; if its log does not say why it was not ready, check that no NetworkPolicy keeps the workers from connecting to each other';

/**
 * Attributes a startup timeout to the blocking worker. If its container cannot start and the job has never trained, the
 * manifest is probably wrong, so the job fails instead of occupying nodes in further attempts.
 * @param outage what a worker reports about a service that does not answer
 */
function startupTimeout(observed: Observed, job: Job, members: readonly Member[], outage?: string): Termination {
  const { status, nowMs } = observed;
  const { done = 0, total = 0 } = compilationOf(observed) ?? {};
  const advice = done < total ? `compilation stalled at ${done}/${total} executables; raise the limit` : unreadyAdvice;
  const waiting = members.filter(({ state }) => state.kind === 'waiting');
  const stuck = waiting.find(({ pod }) => stuckContainer(pod) !== undefined);
  const { pod, state } = (stuck ?? waiting[0] ?? members.find((member) => !isUp(member.state)) ?? members[0]) as Member;
  const problem = state.kind === 'waiting' ? state.problem : (outage ?? advice);
  const { startupSeconds } = job.spec.limits;
  const late = `not ready within limits.startupSeconds (${startupSeconds} s)`;
  const slowest = describeSlowest(observed.preparation);
  const details = [slowest, problem].filter((each) => each !== undefined).join('; ');
  const message = details === '' ? late : `${late}: ${details}`;
  if (stuck !== undefined && !hasTrained(status) && startupSeconds >= minImagePullSeconds)
    return podTermination(pod, 'configuration', 'ContainerCannotStart', message, nowMs);
  const termination = podTermination(pod, 'startupTimeout', 'StartupTimeout', message, nowMs);
  // The node is at fault only if a worker on another node has got further.
  const isAhead = (other: Member) => (state.kind === 'waiting' ? hasRun(other.pod) : isUp(other.state));
  const isCompared = members.some((other) => other.pod.spec.nodeName !== pod.spec.nodeName && isAhead(other));
  return isCompared ? termination : { ...termination, node: undefined };
}

/**
 * Delay before a job that released its nodes retries, at most `limits.startupSeconds` and the maximum backoff. It is
 * jittered per job and attempt, so that competing jobs do not collide again.
 */
export function rescheduleDelayMs({ uid, spec: { limits, failurePolicy } }: Job, attempt: number): number {
  const maxDurationMs = Math.min(limits.startupSeconds, failurePolicy.backoff.maxSeconds) * 1000;
  return Math.round(maxDurationMs * hashToUnit(`${uid}/${attempt}`));
}

/**
 * Describes a pod that has no sandbox yet. The kubelet reports the cause only in an event, which the operator has no
 * permission to read.
 */
function sandboxProblem({ metadata, status }: Pod): string | undefined {
  const type = 'PodReadyToStartContainers';
  if (!status?.conditions?.some((each) => each.type === type && each.status === 'False')) return undefined;
  return `the kubelet has not started it (${type} is False); kubectl describe pod ${metadata.name} shows why`;
}

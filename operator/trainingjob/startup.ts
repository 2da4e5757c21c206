import { timestamp } from '@hayate/crds/object-meta.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { describeSlowest } from '@hayate/crds/worker-config.ts';
import type { Pod, Volume } from '../kube/core.ts';
import { conditionOf, type DesiredCondition, startMessage } from './conditions.ts';
import type { Job } from './desired/labels.ts';
import { hashToUnit } from './failure/backoff.ts';
import type { Observed } from './observe.ts';
import { isUp, podTermination, stuckContainer, type Termination, type WorkerState } from './restart.ts';

/** A worker's pod and its state. */
export interface Member {
  pod: Pod;
  state: WorkerState;
}

/** State of an attempt that is not training yet. */
export type Startup =
  /** No pod is scheduled yet, so no timeout applies. */
  | { kind: 'queued'; condition: DesiredCondition; leftMs?: number | undefined }
  /** At least one pod is scheduled. Check again after `leftMs`. */
  | { kind: 'starting'; condition: DesiredCondition; leftMs: number }
  /** Only some workers were scheduled within the timeout. */
  | { kind: 'partiallyScheduled'; message: string }
  | { kind: 'timedOut'; termination: Termination };

/**
 * Minimum time before image pull errors fail a job, enough for five pulls. If `startupSeconds` is shorter, the job
 * restarts instead.
 */
const minImagePullSeconds = 300;

/** Volumes usually mount within this time. After it, the job's condition reports the pending volumes. */
const mountingMs = 10_000;
/** Kueue gates every new pod for a moment. After this time, the job's condition reports the gates. */
const gatedMs = 10_000;

/**
 * Checks an attempt that is not training yet. The `limits.startupSeconds` timeout starts when the last worker is
 * scheduled, and again whenever rank 0 reports progress. A partially scheduled job releases its nodes `startupSeconds`
 * after its first worker was scheduled. This also breaks deadlocks with workloads that the operator cannot see.
 */
export function checkStartup(observed: Observed, job: Job, members: readonly Member[]): Startup {
  const attempt = observed.status.attempt ?? 0;
  const size = job.spec.workers.replicas;
  const limitMs = job.spec.limits.startupSeconds * 1000;
  const { recovery, attemptStartTime } = observed.status;
  // Survivors were scheduled in an earlier attempt.
  const earliestMs = recovery && attemptStartTime ? Date.parse(attemptStartTime) : 0;
  const times = members.flatMap(({ pod }) => scheduledMs(pod) ?? []).map((ms) => Math.max(ms, earliestMs));
  const mounting = checkVolumes(observed, members);
  const compilation = compilationOf(observed);
  const gating = checkGates(observed, members);
  const condition = mounting?.condition ?? startingCondition(observed.status, size, gating.reportable, compilation);
  if (times.length === 0) return { kind: 'queued', condition, leftMs: gating.leftMs };
  const allScheduled = times.length === size;
  const progressMs = Math.max(
    ...[compilation, preparationOf(observed)].map((each) => (each ? Date.parse(each.time) : 0)),
  );
  const sinceMs = allScheduled ? Math.max(...times, progressMs) : Math.min(...times);
  const leftMs = observed.timeLeft(allScheduled ? 'startup' : 'scheduling', limitMs, sinceMs);
  const recheckMs = Math.min(leftMs, mounting?.leftMs ?? Infinity, gating.leftMs ?? Infinity);
  if (leftMs > 0) return { kind: 'starting', condition, leftMs: recheckMs };
  if (allScheduled) return { kind: 'timedOut', termination: startupTimeout(observed, job, members) };
  const seconds = job.spec.limits.startupSeconds;
  const blocked = conditionOf(observed.status, 'Running');
  const cause = /^(Rejected|QuotaExceeded|Waiting|GangSchedulerUnavailable)$/.test(blocked?.reason ?? '')
    ? ` (${blocked?.message})`
    : '';
  const message = `attempt ${attempt}: after ${seconds} s (limits.startupSeconds) only ${times.length} of ${size} workers were scheduled${cause}`;
  return { kind: 'partiallyScheduled', message };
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

/** Like {@link compilationOf}, for tokenizing, planning, downloading and loading. */
export function preparationOf({ status, preparation: reported, nowMs }: Observed): TrainingJobStatus['preparation'] {
  const known = status.preparation?.attempt === status.attempt ? status.preparation : undefined;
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

/** Leaves out the workers with scheduling gates until the first of them has had these for {@link gatedMs}. */
function checkGates(
  observed: Observed,
  members: readonly Member[],
): { reportable: readonly Member[]; leftMs?: number } {
  const isGated = ({ pod }: Member) => pod.status?.conditions?.some(({ reason }) => reason === 'SchedulingGated');
  const first = members.find(isGated);
  if (first === undefined) return { reportable: members };
  const leftMs = observed.timeLeft('gates', gatedMs, Date.parse(first.pod.metadata.creationTimestamp ?? ''));
  return leftMs > 0 ? { reportable: members.filter((member) => !isGated(member)), leftMs } : { reportable: members };
}

/** For a worker with pending volumes, returns the condition to report, or the time until it should be reported. */
function checkVolumes(
  observed: Observed,
  members: readonly Member[],
): { condition?: DesiredCondition; leftMs?: number } | undefined {
  const waiting = members.filter(({ state }) => state.kind === 'waiting' && state.problem === undefined);
  const found = waiting.map(({ pod }) => ({ pod, unmounted: unmountedOf(pod) }));
  const first = found.find(({ unmounted }) => unmounted !== undefined);
  if (first?.unmounted === undefined) return undefined;
  const { sinceMs, message } = first.unmounted;
  const leftMs = observed.timeLeft('volumes', mountingMs, sinceMs);
  if (leftMs > 0) return { leftMs };
  const attempt = `attempt ${observed.status.attempt ?? 0}`;
  const fullMessage = `${attempt}: ${first.pod.metadata.name} is waiting: ${message}`;
  return { condition: { type: 'Running', status: false, reason: 'Waiting', message: fullMessage } };
}

function startingCondition(
  { attempt = 0, avoidedNodes }: TrainingJobStatus,
  size: number,
  members: readonly Member[],
  compilation: Compilation,
): DesiredCondition {
  const stuck = members.find(({ state }) => state.kind === 'waiting' && state.problem !== undefined);
  if (stuck === undefined && compilation !== undefined && compilation.done < compilation.total) {
    const message = `attempt ${attempt}: compiling, ${compilation.done}/${compilation.total} executables`;
    return { type: 'Running', status: false, reason: 'Compiling', message };
  }
  const avoiding = avoidedNodes?.required ? `; avoiding ${avoidedNodes.names.join(', ')} after recent failures` : '';
  const message =
    stuck?.state.kind === 'waiting'
      ? `attempt ${attempt}: ${stuck.pod.metadata.name} is waiting: ${stuck.state.problem}${avoiding}`
      : startMessage(attempt, size);
  return { type: 'Running', status: false, reason: stuck === undefined ? 'Starting' : 'Waiting', message };
}

const unreadyAdvice =
  'its container is running; if its log does not say why it was not ready, check that no NetworkPolicy keeps the workers from connecting to each other';

/**
 * Attributes a startup timeout to the blocking worker. If its container cannot start and the job has never trained, the
 * manifest is probably wrong, so the job fails instead of occupying nodes in further attempts. For a job that has
 * trained, the cause may be a temporary registry outage.
 */
function startupTimeout(observed: Observed, job: Job, members: readonly Member[]): Termination {
  const { status, nowMs } = observed;
  const { done = 0, total = 0 } = compilationOf(observed) ?? {};
  const advice = done < total ? `compilation stalled at ${done}/${total} executables; raise the limit` : unreadyAdvice;
  const waiting = members.filter(({ state }) => state.kind === 'waiting');
  const stuck = waiting.find(({ pod }) => stuckContainer(pod) !== undefined);
  const { pod, state } = (stuck ?? waiting[0] ?? members.find((member) => !isUp(member.state)) ?? members[0]) as Member;
  const problem = state.kind === 'waiting' ? state.problem : advice;
  const { startupSeconds } = job.spec.limits;
  const late = `not ready within limits.startupSeconds (${startupSeconds} s)`;
  const slowest = describeSlowest(observed.preparation);
  const details = [slowest, problem].filter((each) => each !== undefined).join('; ');
  const message = details === '' ? late : `${late}: ${details}`;
  if (stuck !== undefined && status.progress === undefined && startupSeconds >= minImagePullSeconds)
    return podTermination(pod, 'configuration', 'ContainerCannotStart', message, nowMs);
  const termination = podTermination(pod, 'startupTimeout', 'StartupTimeout', message, nowMs);
  // Running workers wait for each other, so an unready one says nothing about its node unless it is the only one.
  const isOneOfSeveral = state.kind !== 'waiting' && members.filter((member) => !isUp(member.state)).length > 1;
  return isOneOfSeveral ? { ...termination, node: undefined } : termination;
}

/**
 * Delay before a job that released its nodes retries, at most `limits.startupSeconds` and the maximum backoff. It is
 * jittered per job and attempt, so that competing jobs do not collide again.
 */
export function rescheduleDelayMs({ uid, spec: { limits, failurePolicy } }: Job, attempt: number): number {
  const maxDurationMs = Math.min(limits.startupSeconds, failurePolicy.backoff.maxSeconds) * 1000;
  return Math.round(maxDurationMs * hashToUnit(`${uid}/${attempt}`));
}

/** A scheduled pod that is waiting for its volumes. */
interface Unmounted {
  sinceMs: number;
  message: string;
}

/**
 * Detects a pod that is waiting for its volumes, which every pod does briefly. The kubelet reports the cause only in an
 * event, which the operator has no permission to read, so the message lists all volume sources.
 */
function unmountedOf({ metadata, spec, status }: Pod): Unmounted | undefined {
  const waits = status?.conditions?.find(
    ({ type, status: holds }) => type === 'PodReadyToStartContainers' && holds === 'False',
  );
  const volumes = (spec.volumes ?? []).flatMap(sourceOf);
  if (waits === undefined || volumes.length === 0) return undefined;
  const message = `its volumes are not mounted yet; check that these exist in its namespace: ${volumes.join(', ')} (see kubectl describe pod ${metadata.name})`;
  return { sinceMs: Date.parse(waits.lastTransitionTime ?? ''), message };
}

function sourceOf({ configMap, secret, persistentVolumeClaim: claim }: Volume): string[] {
  return [
    ...(configMap === undefined ? [] : [`ConfigMap ${configMap.name}`]),
    ...(secret === undefined ? [] : [`Secret ${secret.secretName}`]),
    ...(claim === undefined ? [] : [`PersistentVolumeClaim ${claim.claimName}`]),
  ];
}

import type { Pod } from '../kube/core.ts';
import { startMessage, type Wanted } from './conditions.ts';
import type { Job } from './desired/labels.ts';
import type { Observed } from './observe.ts';
import { isUp, podTermination, stuckContainer, type Termination, type WorkerState } from './restart.ts';
import { unmountedOf } from './unmounted.ts';

/** A worker's pod and its state. */
export interface Member {
  pod: Pod;
  state: WorkerState;
}

/** How far a group has come that is not training yet. */
export type Startup =
  /** Pods wait for nodes or for a queue: no time limit runs. */
  | { kind: 'queued'; why: Wanted }
  /** At least one pod has a node: look again after `leftMs`. */
  | { kind: 'starting'; why: Wanted; leftMs: number }
  /** Some workers held their nodes for too long while others found none. */
  | { kind: 'giveBack'; message: string }
  | { kind: 'late'; termination: Termination };

/** Within this time a kubelet tries at least five times to pull an image. A group that had less is tried again. */
const correctionSeconds = 300;

/** Volumes are usually mounted within this time; after it, the job's condition says what the job waits for. */
const mountingMs = 10_000;

/**
 * Judges a group that is not training yet. `limits.startupSeconds` count from the moment when the last worker was
 * scheduled. If only some workers find nodes, the group gives these back as long after the first was scheduled. Otherwise
 * two jobs that hold half of the nodes each would wait for each other for ever.
 */
export function judgeStartup(observed: Observed, job: Job, members: readonly Member[]): Startup {
  const attempt = observed.status.attempt ?? 0;
  const size = job.spec.workers.replicas;
  const limitMs = job.spec.limits.startupSeconds * 1000;
  const times = members.flatMap(({ pod }) => scheduledMs(pod) ?? []);
  const mounting = judgeVolumes(observed, members);
  const why = mounting?.why ?? startingCondition(attempt, size, members);
  if (times.length === 0) return { kind: 'queued', why };
  const isWhole = times.length === size;
  const sinceMs = isWhole ? Math.max(...times) : Math.min(...times);
  const leftMs = observed.timeLeft(isWhole ? 'startup' : 'nodes for all', limitMs, sinceMs);
  if (leftMs > 0) return { kind: 'starting', why, leftMs: Math.min(leftMs, mounting?.leftMs ?? leftMs) };
  if (isWhole) return { kind: 'late', termination: tooSlow(observed, job, members) };
  const seconds = job.spec.limits.startupSeconds;
  const message = `attempt ${attempt}: after ${seconds} s (limits.startupSeconds) only ${times.length} of ${size} workers had a node`;
  return { kind: 'giveBack', message };
}

/** When a pod was given its node; undefined while it waits for one. */
export function scheduledMs({ metadata, spec, status }: Pod): number | undefined {
  const condition = status?.conditions?.find(({ type }) => type === 'PodScheduled');
  if (condition?.status === 'False') return undefined;
  const hasNode = condition !== undefined || (spec.nodeName ?? '') !== '' || status?.containerStatuses !== undefined;
  if (!hasNode) return undefined;
  const known = [condition?.lastTransitionTime, status?.startTime, metadata.creationTimestamp];
  return known.map((time) => Date.parse(time ?? '')).find((ms) => !Number.isNaN(ms));
}

/** If a worker waits for its volumes: the condition to report once it has waited for long, or the time until then. */
function judgeVolumes(observed: Observed, members: readonly Member[]): { why?: Wanted; leftMs?: number } | undefined {
  const waiting = members.filter(({ state }) => state.kind === 'waiting' && state.problem === undefined);
  const found = waiting.map(({ pod }) => ({ pod, unmounted: unmountedOf(pod) }));
  const first = found.find(({ unmounted }) => unmounted !== undefined);
  if (first?.unmounted === undefined) return undefined;
  const { sinceMs, message } = first.unmounted;
  const leftMs = observed.timeLeft('volumes', mountingMs, sinceMs);
  if (leftMs > 0) return { leftMs };
  const attempt = `attempt ${observed.status.attempt ?? 0}`;
  const whole = `${attempt}: ${first.pod.metadata.name} waits: ${message}`;
  return { why: { type: 'Running', status: false, reason: 'Waiting', message: whole } };
}

function startingCondition(attempt: number, size: number, members: readonly Member[]): Wanted {
  const stuck = members.find(({ state }) => state.kind === 'waiting' && state.problem !== undefined);
  const message =
    stuck?.state.kind === 'waiting'
      ? `attempt ${attempt}: ${stuck.pod.metadata.name} waits: ${stuck.state.problem}`
      : startMessage(attempt, size);
  return { type: 'Running', status: false, reason: stuck === undefined ? 'Starting' : 'Waiting', message };
}

const runsUnready =
  'its container runs; if its log does not say why it was not ready, check that no NetworkPolicy keeps the workers from connecting to each other';

/**
 * Names the worker that the others wait for. If its container cannot be started and the job has never trained, the manifest is probably
 * wrong: the job fails, instead of holding its nodes in further attempts. A job that has trained may only have lost its registry for a while.
 */
function tooSlow({ status, nowMs }: Observed, job: Job, members: readonly Member[]): Termination {
  const waiting = members.filter(({ state }) => state.kind === 'waiting');
  const stuck = waiting.find(({ pod }) => stuckContainer(pod) !== undefined);
  const { pod, state } = (stuck ?? waiting[0] ?? members.find((member) => !isUp(member.state)) ?? members[0]) as Member;
  const problem = state.kind === 'waiting' ? state.problem : runsUnready;
  const { startupSeconds } = job.spec.limits;
  const late = `not ready within limits.startupSeconds (${startupSeconds} s)`;
  const message = problem === undefined ? late : `${late}: ${problem}`;
  return stuck !== undefined && status.progress === undefined && startupSeconds >= correctionSeconds
    ? podTermination(pod, 'configuration', 'CannotStart', message, nowMs)
    : podTermination(pod, 'startupTimeout', 'StartupTimeout', message, nowMs);
}

/**
 * How long a group that gave its nodes back stays away: at most `limits.startupSeconds` or the longest backoff. The time
 * differs from job to job and from attempt to attempt, so that one of two jobs comes back first.
 */
export function nextTryMs({ uid, spec: { limits, failurePolicy } }: Job, attempt: number): number {
  const maxDurationMs = Math.min(limits.startupSeconds, failurePolicy.backoff.maxSeconds) * 1000;
  return Math.round(maxDurationMs * spread(`${uid}/${attempt}`));
}

/** A number in 0 … 1 that looks random but is the same for the same text (FNV-1a). */
function spread(text: string): number {
  let hash = 0x811c9dc5;
  for (const character of text) hash = Math.imul(hash ^ (character.codePointAt(0) ?? 0), 0x01000193) >>> 0;
  return hash / 2 ** 32;
}

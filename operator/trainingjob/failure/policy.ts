import { permanentClasses } from '@hayate/crds/exit-codes.ts';
import type { FailureRule } from '@hayate/crds/failure-policy.ts';
import { timestamp } from '@hayate/crds/object-meta.ts';
import type { Failure, TrainingJobSpec, TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { conditionOf } from '../conditions.ts';
import { isNodePressure } from '../kubernetes-messages.ts';
import type { ConditionReason } from '../reasons.ts';
import { type CauseClass, capitalised, isCausedByService, type Termination } from './diagnosis.ts';

const permanentCauses: ReadonlySet<CauseClass> = new Set<CauseClass>([
  ...permanentClasses,
  'podRejected',
  'deadlineExceeded',
]);

/**
 * These causes are external to the job, so their restarts do not count toward `failurePolicy.maxRestarts`. The set
 * includes `podDeleted`, because an evicted pod that no longer exists looks like any other deleted pod.
 */
const uncountedCauses: ReadonlySet<CauseClass> = new Set<CauseClass>([
  'evicted',
  'podDeleted',
  'exitCodeUnknown',
  'noSpace',
  'unschedulable',
  'nodeUnfit',
]);

/** `counted` is true if the restart counts toward `failurePolicy.maxRestarts`. */
export type RestartDecision =
  | { kind: 'restart'; counted: boolean; failures: Failure[]; reason: ConditionReason; message: string }
  | { kind: 'fail'; failures: Failure[]; reason: ConditionReason; message: string };

const historyLength = 10;

/** What decides on a restart, apart from the failure itself. */
interface RestartFacts {
  attempt: number;
  /** The earlier failures, newest first. */
  history: readonly Failure[];
  /** The restarts that have counted toward `maxRestarts` so far. */
  restarts: number;
  policy: TrainingJobSpec['failurePolicy'];
  /** True if the node may be at fault, so that even a permanent failure is retried. */
  isNodeSuspect?: boolean;
  /** The time of the last checkpoint that outlives the pods. */
  savedMs?: number;
  /** True if the next attempt plans to use less memory. Memory retries have a separate limit. */
  isMemoryRetry?: boolean;
}

/** Decides whether the job restarts or fails after a failed attempt. Also returns the updated history, newest first. */
export function decideRestart(termination: Termination, facts: RestartFacts): RestartDecision {
  const { rules = [], maxRestarts } = facts.policy;
  const failures = [recordOf(termination, facts.attempt), ...facts.history].slice(0, historyLength);
  const reason = capitalised(termination.class);
  const message = describe(termination);
  const fail = (why: ConditionReason, note = ''): RestartDecision => ({
    kind: 'fail',
    failures,
    reason: why,
    message: `${message}${note}`,
  });

  const index = rules.findIndex((rule) => matches(rule, termination));
  const action = rules[index]?.action;
  if (action === 'FailJob') return fail('FailurePolicy', `; failurePolicy.rules[${index}] fails the job`);
  if (action === undefined) {
    if (permanentCauses.has(termination.class) && !facts.isNodeSuspect) return fail(reason);
    if (isRecurringDataError(failures)) return fail(reason, '; the previous attempt failed in the same step');
  }
  const counted = action === undefined ? !isExcused(termination, facts) : action === 'Restart';
  if (!counted || facts.restarts < maxRestarts) return { kind: 'restart', counted, failures, reason, message };
  const limit = maxRestarts === 0 ? 'is 0' : `(${maxRestarts}) is reached`;
  return fail('MaxRestartsReached', `; failurePolicy.maxRestarts ${limit}`);
}

/** Whether a failure that no rule matches is free of charge, and so does not count toward `maxRestarts`. */
function isExcused(termination: Termination, { history, savedMs = 0, isMemoryRetry }: RestartFacts): boolean {
  if (isMemoryRetry || isCausedByService(termination)) return true;
  // A first shortage of disk or memory does not count, because another pod may have caused it. The shortage counts only
  // if it recurs before the next checkpoint.
  return uncountedCauses.has(termination.class) && !(isShortage(termination) && hasShortageSince(history, savedMs));
}

export function hasShortageSince(history: readonly Failure[], sinceMs: number): boolean {
  return history.some((failure) => isShortage(failure) && Date.parse(failure.time) >= sinceMs);
}

/** Whether the failure is a full volume, or an eviction by the kubelet under node pressure. */
function isShortage({ class: kind, message }: Pick<Failure, 'class' | 'message'>): boolean {
  return kind === 'noSpace' || (kind === 'evicted' && isNodePressure(message));
}

export function matches(
  { onExitCodes = [], onReasons = [], onPodConditions = [] }: FailureRule,
  cause: Pick<Failure, 'class' | 'reason' | 'exitCode'> & Pick<Termination, 'podConditions'>,
): boolean {
  return (
    onExitCodes.some((code) => code === cause.exitCode) ||
    onReasons.some((reason) => reason === cause.reason || reason === capitalised(cause.class)) ||
    onPodConditions.some((type) => cause.podConditions?.includes(type))
  );
}

/** Whether the program's `data` function failed at the same step in two consecutive attempts. */
function isRecurringDataError([last, previous]: readonly Failure[]): boolean {
  if (last?.class !== 'dataFailed' || previous?.class !== 'dataFailed') return false;
  if (isCausedByService(last) || isCausedByService(previous)) return false;
  return previous.attempt === last.attempt - 1 && previous.step === last.step;
}

function describe(termination: Termination): string {
  if (termination.class === 'podRejected')
    return `the API server rejected a pod: ${termination.message}`.slice(0, 1024);
  const nodeName = termination.node ?? termination.suspectedNode;
  const node = nodeName === undefined ? '' : ` on node ${nodeName}`;
  const code = termination.exitCode === undefined ? '' : ` (exit code ${termination.exitCode})`;
  return `${termination.pod} (rank ${termination.rank}) failed first${node}${code}: ${termination.reason}: ${termination.message}`.slice(
    0,
    1024,
  );
}

function recordOf(termination: Termination, attempt: number): Failure {
  return {
    attempt,
    class: termination.class,
    rank: termination.rank,
    pod: termination.pod,
    ...(termination.node === undefined ? {} : { node: termination.node }),
    ...(termination.suspectedNode === undefined ? {} : { suspectedNode: termination.suspectedNode }),
    ...(termination.container === undefined ? {} : { container: termination.container }),
    ...(termination.exitCode === undefined ? {} : { exitCode: termination.exitCode }),
    reason: termination.reason.slice(0, 256),
    message: termination.message.slice(0, 1024),
    ...(termination.logTail === undefined ? {} : { logTail: termination.logTail }),
    ...(termination.step === undefined ? {} : { step: termination.step }),
    time: timestamp(termination.timeMs),
  };
}

/**
 * Resets the count toward `maxRestarts` once the running attempt has trained for `afterSeconds` and then saved a
 * checkpoint. Without the checkpoint condition, a job that always crashes before saving would restart forever.
 */
export function withRecoveredBudget(status: TrainingJobStatus, afterSeconds: number, nowMs: number): TrainingJobStatus {
  const { restarts, checkpoint } = status;
  const running = conditionOf(status, 'Running');
  if (running?.status !== 'True' || checkpoint === undefined || !restarts?.counted) return status;
  // If the checkpoint's time is in the future, use the current time. The clock of rank 0's node may be ahead.
  const trainedMs = Math.min(nowMs, Date.parse(checkpoint.time)) - Date.parse(running.lastTransitionTime);
  return trainedMs < afterSeconds * 1000
    ? status
    : { ...status, restarts: { ...restarts, recovered: restarts.counted } };
}

import type { Failure, TrainingJobSpec, TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { credentialsRefused } from '@hayate/crds/waiting.ts';
import { hasEphemeralCheckpoints } from '../conditions.ts';
import type { Job } from '../desired/labels.ts';
import { mayBeOutage } from './diagnosis.ts';
import { isCausedByLostNode } from './lost-nodes.ts';

const maxJitter = 0.2;
/**
 * A node can be lost this many times before its loss causes a backoff. The limit is 2 because one node failure may be
 * recorded twice: the replacement pod can be scheduled onto the node that has just failed.
 */
const maxFreeLosses = 2;
/** The first backoff after refused credentials. It is long, because a person must correct them. */
const refusalSeconds = 60;
export const maxYieldBackoffMs = 120_000;

/** Returns `status.failures`, with the step of the job's checkpoint in the newest one, if that outlives the pods. */
export function failuresWithCheckpoint(status: TrainingJobStatus): Failure[] {
  const { failures = [], checkpoint } = status;
  if (checkpoint === undefined || hasEphemeralCheckpoints(status)) return failures;
  return failures.map((failure, index) => (index === 0 ? { ...failure, checkpointStep: checkpoint.step } : failure));
}

/** {@link delaySeconds} in ms, with jitter. The jitter is deterministic, so an operator restart does not change it. */
export function backoffMs({ uid, spec }: Pick<Job, 'uid' | 'spec'>, newestFirst: readonly Failure[]): number {
  const jitter = maxJitter * hashToUnit(`${newestFirst[0]?.attempt}/${uid}`);
  return Math.round(delaySeconds(newestFirst, spec.failurePolicy.backoff) * 1000 * (1 - jitter));
}

/**
 * Returns the backoff after the k-th consecutive failure. It is 0 for k = 1, and then initialSeconds · factor^(k−2),
 * capped at maxSeconds. k resets if the job has made progress, which means a persistent checkpoint beyond those of all
 * earlier failures. k also resets after an attempt has run for resetAfterSeconds.
 *
 * A lost node does not increase k, since waiting would not help. But if the same node is lost more than `maxFreeLosses`
 * times, each further loss increases k. That can happen if the pods tolerate all taints, and so keep landing on the
 * failed node.
 */
export function delaySeconds(
  newestFirst: readonly Failure[],
  backoff: TrainingJobSpec['failurePolicy']['backoff'],
): number {
  let streak = 0;
  let seconds = 0;
  let previousMs = Number.NEGATIVE_INFINITY;
  let savedStep = 0;
  for (const failure of newestFirst.toReversed()) {
    const { checkpointStep = 0 } = failure;
    if (checkpointStep > savedStep) streak = 0;
    savedStep = Math.max(savedStep, checkpointStep);
    const losses = newestFirst.filter((each) => each.node === failure.node && isCausedByLostNode(each));
    if (losses.slice(-maxFreeLosses).includes(failure)) {
      seconds = 0;
      continue;
    }
    // After an outage of a shared service, wait only `initialSeconds`. During a longer wait, other pods could take the
    // job's nodes. A stuck worker has already waited for its timeout.
    if (mayBeOutage(failure)) {
      seconds = failure.class === 'stuck' ? 0 : backoff.initialSeconds;
      continue;
    }
    const timeMs = Date.parse(failure.time);
    const ranSeconds = (timeMs - previousMs) / 1000 - seconds;
    streak = ranSeconds >= backoff.resetAfterSeconds ? 1 : streak + 1;
    // After a data error, delay even the first retry. It is the only retry, and the data source needs time to recover.
    const isImmediate = streak === 1 && failure.class !== 'dataFailed';
    const firstSeconds = Math.max(backoff.initialSeconds, failure.reason === credentialsRefused ? refusalSeconds : 0);
    const exponential = firstSeconds * backoff.factor ** Math.max(0, streak - 2);
    seconds = isImmediate ? 0 : Math.min(backoff.maxSeconds, exponential);
    previousMs = timeMs;
  }
  return seconds;
}

/**
 * Returns how long a job waits after deleting its pods to make room for other jobs. The wait starts at 10 s and doubles
 * each time, up to 2 minutes. Jitter subtracts up to half. If the job is waiting for quota, the wait starts at 2 s,
 * because another job can take the freed quota without waiting for the scheduler.
 */
export function yieldBackoffMs({ uid }: Pick<Job, 'uid'>, scheduling: TrainingJobStatus['scheduling']): number {
  const { yields = 1, waitingFor } = scheduling ?? {};
  const firstMs = waitingFor === 'Quota' ? 2000 : 10_000;
  return Math.round(
    Math.min(maxYieldBackoffMs, firstMs * 2 ** (yields - 1)) * (1 - hashToUnit(`${yields}/${uid}`) / 2),
  );
}

/** Hashes a string to a number in [0, 1) (FNV-1a). */
export function hashToUnit(text: string): number {
  let hash = 0x811c9dc5;
  for (const character of text) hash = Math.imul(hash ^ (character.codePointAt(0) ?? 0), 0x01000193) >>> 0;
  return hash / 2 ** 32;
}

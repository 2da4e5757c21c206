import type { Failure, TrainingJobSpec, TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { Job } from '../desired/labels.ts';
import { isCausedByOutage } from '../restart.ts';
import { isCausedByLostNode } from './lost-nodes.ts';

const maxJitter = 0.2;
/** How often a node may be lost without backoff. One loss can end two attempts, if a new pod lands on the node. */
const maxFreeLosses = 2;

/** {@link delaySeconds} with jitter. It depends only on the job and its status, so it survives operator restarts. */
export function backoffMs({ uid, spec }: Pick<Job, 'uid' | 'spec'>, newestFirst: readonly Failure[]): number {
  const jitter = maxJitter * hashToUnit(`${newestFirst[0]?.attempt}/${uid}`);
  return Math.round(delaySeconds(newestFirst, spec.failurePolicy.backoff) * 1000 * (1 - jitter));
}

/**
 * Backoff after the k-th consecutive failure: none for k = 1, then initialSeconds · factor^(k−2), capped at maxSeconds.
 * k resets after an attempt has run for resetAfterSeconds. A lost node does not increase k, since waiting would not
 * help, unless the job keeps returning to that node, as it does if its template tolerates all taints.
 */
export function delaySeconds(
  newestFirst: readonly Failure[],
  backoff: TrainingJobSpec['failurePolicy']['backoff'],
): number {
  let streak = 0;
  let seconds = 0;
  let previousMs = Number.NEGATIVE_INFINITY;
  for (const failure of newestFirst.toReversed()) {
    const losses = newestFirst.filter((each) => each.node === failure.node && isCausedByLostNode(each));
    if (losses.slice(-maxFreeLosses).includes(failure)) {
      seconds = 0;
      continue;
    }
    // After an outage, always wait `initialSeconds`. In a longer backoff, other pods could take the job's nodes.
    if (isCausedByOutage(failure)) {
      seconds = backoff.initialSeconds;
      continue;
    }
    const timeMs = Date.parse(failure.time);
    const ranSeconds = (timeMs - previousMs) / 1000 - seconds;
    streak = ranSeconds >= backoff.resetAfterSeconds ? 1 : streak + 1;
    // Delay even the first retry of a data error, because there is only one, and the data source needs time to recover.
    const isImmediate = streak === 1 && failure.class !== 'dataFailed';
    const exponential = backoff.initialSeconds * backoff.factor ** Math.max(0, streak - 2);
    seconds = isImmediate ? 0 : Math.min(backoff.maxSeconds, exponential);
    previousMs = timeMs;
  }
  return seconds;
}

/**
 * Backoff after the k-th consecutive yield: 10 s · 2^(k−1), capped at 2 minutes. Jitter takes off up to half. For
 * quota, the base is 2 s instead of 10 s, because the next job can take quota without waiting for the scheduler.
 */
export function yieldBackoffMs({ uid }: Pick<Job, 'uid'>, scheduling: TrainingJobStatus['scheduling']): number {
  const { yields = 1, waitingFor } = scheduling ?? {};
  const firstMs = waitingFor === 'Quota' ? 2000 : 10_000;
  return Math.round(Math.min(120_000, firstMs * 2 ** (yields - 1)) * (1 - hashToUnit(`${yields}/${uid}`) / 2));
}

/** Hashes a string to a number in [0, 1) (FNV-1a). */
export function hashToUnit(text: string): number {
  let hash = 0x811c9dc5;
  for (const character of text) hash = Math.imul(hash ^ (character.codePointAt(0) ?? 0), 0x01000193) >>> 0;
  return hash / 2 ** 32;
}

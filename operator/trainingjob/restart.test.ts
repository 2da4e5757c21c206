import assert from 'node:assert/strict';
import { trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import * as fc from 'fast-check';
import { backoffMs, delaySeconds } from './failure/backoff.ts';
import { rootCause, type Termination } from './failure/diagnosis.ts';
import { decideRestart } from './failure/policy.ts';
import { runningCluster, SimulatedCluster, specOf } from './testing/simulated-cluster.ts';

const termination = (rank: number, kind: Termination['class'], timeMs = 0): Termination => ({
  class: kind,
  rank,
  pod: `vgg-w${rank}-a1`,
  reason: 'R',
  message: 'm',
  timeMs,
});
const policy = trainingJobSpec.parse(specOf()).failurePolicy;

describe('rootCause', () => {
  const rankOf = (terminations: [Termination, ...Termination[]]) => rootCause(terminations).rank;

  it('selects the earliest finish time, regardless of observation order', () => {
    assert.equal(
      rankOf([termination(0, 'killed', 2000), termination(1, 'program', 1000), termination(2, 'killed', 3000)]),
      1,
    );
  });

  it('prefers any independent failure over a lost peer, even a later one', () => {
    assert.equal(
      rankOf([termination(0, 'peerLost', 0), termination(1, 'peerLost', 0), termination(2, 'killed', 2000)]),
      2,
    );
    assert.equal(rankOf([termination(0, 'peerLost', 0), termination(3, 'podDeleted', 5000)]), 3);
    assert.equal(rankOf([termination(0, 'allReduceTimeout', 0), termination(1, 'program', 500)]), 1);
  });

  it('waits for the root cause if only lost peers are known and workers are still running', () => {
    const cluster = runningCluster();
    cluster.terminate('vgg-w0-a1', 10);
    cluster.reconcile();
    assert.deepEqual([cluster.status.failures, cluster.requested.requeueAfterMs], [undefined, 3000]);
    cluster.nowMs += 3000;
    cluster.reconcile();
    assert.equal(cluster.status.failures?.[0]?.class, 'peerLost');

    const ended = runningCluster();
    for (const name of ended.podNames) ended.terminate(name, 10);
    ended.reconcile();
    assert.equal(ended.status.failures?.[0]?.class, 'peerLost');
  });

  it('does not depend on input order', () => {
    const kinds = fc.constantFrom<Termination['class']>(
      'peerLost',
      'killed',
      'program',
      'podDeleted',
      'allReduceTimeout',
    );
    const some = fc.array(fc.tuple(kinds, fc.nat(3)), { minLength: 1, maxLength: 6 });
    fc.assert(
      fc.property(some, fc.infiniteStream(fc.nat()), (list, order) => {
        const terminations = list.map(([kind, time], rank) => termination(rank, kind, time * 1000));
        const shuffled = terminations.map((e) => ({ e, at: order.next().value as number })).sort((a, b) => a.at - b.at);
        assert.deepEqual(
          rootCause(shuffled.map(({ e }) => e) as [Termination, ...Termination[]]),
          rootCause(terminations as [Termination, ...Termination[]]),
        );
      }),
    );
  });
});

describe('decideRestart', () => {
  it('fails immediately on a permanent failure', () => {
    for (const kind of ['configuration', 'program', 'nonFinite', 'engineMissing'] as const) {
      assert.equal(
        decideRestart(termination(0, kind), { attempt: 1, history: [], restarts: 0, policy }).kind,
        'fail',
        kind,
      );
    }
  });

  it('restarts after a transient failure, up to maxRestarts', () => {
    const passing = [
      'killed',
      'peerLost',
      'outOfMemory',
      'deviceFailed',
      'dataUnavailable',
      'startupTimeout',
      'unknown',
    ] as const;
    for (const kind of passing) {
      assert.equal(
        decideRestart(termination(0, kind), { attempt: 1, history: [], restarts: 9, policy }).kind,
        'restart',
        kind,
      );
      assert.equal(
        decideRestart(termination(0, kind), { attempt: 1, history: [], restarts: 10, policy }).kind,
        'fail',
        kind,
      );
    }
  });

  it('keeps the ten latest failures, newest first, with truncated messages', () => {
    let failures: ReturnType<typeof decideRestart>['failures'] = [];
    const long = { ...termination(0, 'killed'), message: 'x'.repeat(5000) };
    for (let attempt = 1; attempt <= 12; attempt++)
      failures = decideRestart(long, { attempt, history: failures, restarts: 0, policy }).failures;
    assert.equal(failures.length, 10);
    assert.equal(failures[0]?.attempt, 12);
    assert.equal(failures[0]?.message.length, 1024);
  });
});

describe('delaySeconds', () => {
  const at = (...seconds: number[]) =>
    seconds
      .map((s, i) => ({
        attempt: i + 1,
        class: 'killed',
        reason: 'r',
        message: 'm',
        time: new Date(s * 1000).toISOString(),
      }))
      .reverse();

  it('doubles with each consecutive failure, up to maxSeconds', () => {
    assert.deepEqual(
      [1, 2, 3, 4, 5, 6, 7, 8, 9].map((n) =>
        delaySeconds(at(...Array.from({ length: n }, (_, i) => i * 20)), policy.backoff),
      ),
      [0, 5, 10, 20, 40, 80, 160, 300, 300],
    );
  });

  it('is jittered per job, by at most 20 %', () => {
    const spec = trainingJobSpec.parse(specOf());
    const delays = Array.from({ length: 100 }, (_, i) => backoffMs({ uid: `${i}-job`, spec }, at(0, 1)));
    assert.ok(delays.every((ms) => ms >= 4000 && ms <= 5000));
    assert.ok(Math.max(...delays) - Math.min(...delays) > 800);
  });

  it('resets after an attempt ran for resetAfterSeconds, excluding its backoff', () => {
    assert.equal(delaySeconds(at(0, 0, 1800 + 5), policy.backoff), 0);
    assert.equal(delaySeconds(at(0, 0, 1800 + 4), policy.backoff), 10);
  });
});

describe('workerState', () => {
  it('keeps an unparsable termination message as plain text', () => {
    const cluster = new SimulatedCluster();
    cluster.reconcile();
    for (const name of cluster.podNames) cluster.run(name);
    cluster.terminate('vgg-w1-a1', 12, { reason: 'Error', message: 'Killed by\nsomething' });
    cluster.reconcile();
    assert.deepEqual(
      cluster.status.failures?.map(({ class: kind, reason, message, exitCode }) => ({
        kind,
        reason,
        message,
        exitCode,
      })),
      [{ kind: 'outOfMemory', reason: 'Error', message: 'Killed by\nsomething', exitCode: 12 }],
    );
  });

  it("does not restart if the environment exceeds the kernel's limit", () => {
    const cluster = new SimulatedCluster();
    cluster.reconcile();
    for (const name of cluster.podNames) cluster.run(name);
    cluster.terminate('vgg-w1-a1', 128, {
      reason: 'StartError',
      message: 'exec /usr/bin/node: argument list too long',
    });
    cluster.reconcile();
    assert.equal(cluster.condition('Failed'), 'True Configuration');
    assert.match(cluster.status.failures?.[0]?.message ?? '', /shorten training\.parameters/);
  });

  it('treats a Failed pod without an exit code (evicted, or rejected by its node) as a failure', () => {
    const cluster = new SimulatedCluster();
    cluster.reconcile();
    cluster.change('vgg-w0-a1', { phase: 'Failed', reason: 'UnexpectedAdmissionError', message: 'no GPU left' });
    cluster.reconcile();
    assert.deepEqual(
      cluster.status.failures?.map((f) => [f.class, f.reason]),
      [['podFailed', 'UnexpectedAdmissionError']],
    );
  });
});

describe('an error thrown by data', () => {
  /** The decision after each `[attempt, step]` has failed. Without a step, `data` threw before training. */
  const decisions = (...failed: [number, number?][]) => {
    let history: ReturnType<typeof decideRestart>['failures'] = [];
    return failed.map(([attempt, step], restarts) => {
      const cause = { ...termination(0, 'dataFailed'), ...(step !== undefined && { step }) };
      const { kind, failures } = decideRestart(cause, { attempt, history, restarts, policy });
      history = failures;
      return kind;
    });
  };

  it('is final if the next attempt fails in the same step', () => {
    assert.deepEqual(decisions([1, 150], [2, 150]), ['restart', 'fail']);
    assert.deepEqual(decisions([1], [2]), ['restart', 'fail']);
  });

  it('restarts the job if the step differs, or if another attempt ran in between', () => {
    assert.deepEqual(decisions([1, 150], [2, 151], [3], [5]), ['restart', 'restart', 'restart', 'restart']);
  });
});

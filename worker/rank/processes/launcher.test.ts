import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { terminationMessage } from '@hayate/crds/worker-report.ts';
import * as fc from 'fast-check';
import pino from 'pino';
import { joinMetrics, type ProcessExit, waitForExits, workerExit } from './launcher.ts';

describe('the launcher', () => {
  /** Whether rank 0 is killed if it outlasts a rank that exits with `code`. */
  async function killsRank0(code: number, stopping: AbortSignal): Promise<boolean> {
    let isKilled = false;
    const exit = { code, signal: null, logged: undefined, atMs: 0, isLeftover: false };
    // Timers of equal duration fire in order, so the second one follows the launcher's.
    const ended = sleep(1).then(() => sleep(1, { ...exit, rank: 0 }));
    const ranks = [
      { ended, killLeftover: () => void (isKilled = true) },
      { ended: Promise.resolve({ ...exit, rank: 1 }), killLeftover() {} },
    ];
    await waitForExits(ranks, { log: pino({ enabled: false }), stopping }, 1);
    return isKilled;
  }

  it('lets rank 0 finish its final checkpoint while the pod terminates', async () => {
    assert.equal(await killsRank0(143, AbortSignal.abort()), false);
  });

  it('kills leftover ranks after any other exit', async () => {
    assert.equal(await killsRank0(1, AbortSignal.abort()), true);
    assert.equal(await killsRank0(143, new AbortController().signal), true);
  });
});

const report = { job: { uid: 'u', attempt: 1 }, step: 7, totalSteps: 9, engine: 'wasm' };

const ended = (rank: number, code: number | null, change: Partial<ProcessExit> = {}): ProcessExit => ({
  rank,
  code,
  signal: code === null ? 'SIGKILL' : null,
  logged: code === null ? undefined : { class: 'c', reason: `R${rank}`, rank, message: `said by ${rank}` },
  atMs: rank,
  isLeftover: false,
  ...change,
});

const endOf = (...ends: [ProcessExit, ...ProcessExit[]]) => {
  const { exitCode, message } = workerExit(ends);
  return { exitCode, ...terminationMessage.parse(JSON.parse(message)) };
};

describe('the exit status of a multi-process worker', () => {
  it('comes from its first rank if all succeed', () => {
    const logged = { class: 'done', reason: 'Finished', rank: 0, message: 'm', report };
    const end = endOf(ended(0, 0, { logged }), ended(1, 0));
    assert.deepEqual([end.exitCode, end.class, end.rank, end.report?.step], [0, 'done', 0, 7]);
  });

  it('keeps the plan of a rank that ran out of memory', () => {
    const startupPlan = { device: 'gpu', peakBytes: 1024 };
    const logged = { class: 'outOfMemory', reason: 'OutOfMemory', rank: 1, message: 'm', startupPlan };
    assert.deepEqual(endOf(ended(0, 10), ended(1, 12, { logged })).startupPlan, startupPlan);
  });

  it("comes from the root cause, not from ranks that lost a peer, and includes rank 0's report", () => {
    const logged = { class: 'peerLost', reason: 'PeerLost', rank: 0, message: 'lost rank 2', report };
    const end = endOf(
      ended(0, exitCodes.peerLost, { logged }),
      ended(1, exitCodes.peerLost),
      ended(2, exitCodes.program),
    );
    assert.deepEqual([end.exitCode, end.class, end.rank, end.reason], [exitCodes.program, 'program', 2, 'R2']);
    assert.deepEqual([end.message, end.report?.step], ['said by 2', 7]);
  });

  it('names a rank that exited without a termination message', () => {
    const end = endOf(ended(4, exitCodes.peerLost), ended(5, null));
    assert.deepEqual([end.exitCode, end.class, end.rank, end.reason], [137, 'killed', 5, 'Killed']);
    assert.match(end.message, /^rank 5 was killed by SIGKILL; .* ran out of memory$/);
    assert.match(endOf(ended(1, null, { signal: 'SIGSEGV' })).message, /^rank 1 was killed by SIGSEGV$/);
    assert.match(
      endOf(ended(1, 77, { logged: undefined })).message,
      /^rank 1 exited with code 77 and no termination message$/,
    );
  });

  it('ignores a rank that the launcher had to kill', () => {
    const end = endOf(ended(0, null, { isLeftover: true }), ended(1, exitCodes.peerLost));
    assert.deepEqual([end.exitCode, end.rank], [exitCodes.peerLost, 1]);
  });

  it('is independent of input order, and is a failure if any rank failed', () => {
    const code = fc.constantFrom(null, ...Object.values(exitCodes), 1);
    const one = fc.tuple(code, fc.nat(3), fc.boolean());
    fc.assert(
      fc.property(fc.array(one, { minLength: 1, maxLength: 8 }), fc.infiniteStream(fc.nat()), (list, keys) => {
        const ends = list.map(([exit, atMs, isLeftover], rank) => ended(rank, exit, { atMs, isLeftover }));
        const shuffled = ends.map((end) => ({ end, key: keys.next().value })).sort((a, b) => a.key - b.key);
        const end = workerExit(ends as [ProcessExit, ...ProcessExit[]]);
        if (ends.some((e) => e.code !== 0)) {
          assert.deepEqual(workerExit(shuffled.map((s) => s.end) as [ProcessExit, ...ProcessExit[]]), end);
          assert.notEqual(end.exitCode, 0);
        } else assert.equal(end.exitCode, 0);
      }),
    );
  });
});

const metrics = (rank: number, extra = '') => `# HELP hayate_step Steps done.
# TYPE hayate_step gauge
hayate_step{rank="${rank}"} ${10 + rank}

# HELP hayate_step_seconds Time of a training step.
# TYPE hayate_step_seconds histogram
hayate_step_seconds_sum{rank="${rank}"} 1
hayate_step_seconds_count{rank="${rank}"} 2
${extra}`;

describe('metrics of several ranks', () => {
  it('are grouped by name under a single HELP and TYPE', () => {
    assert.equal(
      joinMetrics([metrics(0), metrics(1, '\n# HELP a_total A.\n# TYPE a_total counter\na_total{rank="1"} 3\n')]),
      `# HELP hayate_step Steps done.
# TYPE hayate_step gauge
hayate_step{rank="0"} 10
hayate_step{rank="1"} 11

# HELP hayate_step_seconds Time of a training step.
# TYPE hayate_step_seconds histogram
hayate_step_seconds_sum{rank="0"} 1
hayate_step_seconds_count{rank="0"} 2
hayate_step_seconds_sum{rank="1"} 1
hayate_step_seconds_count{rank="1"} 2

# HELP a_total A.
# TYPE a_total counter
a_total{rank="1"} 3
`,
    );
  });

  it('are empty if no rank responds', () => assert.equal(joinMetrics([]).trim(), ''));
});

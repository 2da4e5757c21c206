import assert from 'node:assert/strict';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { terminationMessage } from '@hayate/crds/worker-config.ts';
import * as fc from 'fast-check';
import { type ProcessExit, workerExit } from './exit-status.ts';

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

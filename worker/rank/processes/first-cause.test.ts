import assert from 'node:assert/strict';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { terminationMessage } from '@hayate/crds/worker-config.ts';
import * as fc from 'fast-check';
import { type ProcessEnd, workerEnd } from './first-cause.ts';

const report = { job: { uid: 'u', attempt: 1 }, step: 7, totalSteps: 9, engine: 'wasm' };

const ended = (rank: number, code: number | null, change: Partial<ProcessEnd> = {}): ProcessEnd => ({
  rank,
  code,
  signal: code === null ? 'SIGKILL' : null,
  said: code === null ? undefined : { class: 'c', reason: `R${rank}`, rank, message: `said by ${rank}` },
  atMs: rank,
  isLeftover: false,
  ...change,
});

const endOf = (...ends: [ProcessEnd, ...ProcessEnd[]]) => {
  const { exitCode, message } = workerEnd(ends);
  return { exitCode, ...terminationMessage.parse(JSON.parse(message)) };
};

describe('the end of a worker of several ranks', () => {
  it('is that of its first rank when all have finished', () => {
    const said = { class: 'done', reason: 'Finished', rank: 0, message: 'm', report };
    const end = endOf(ended(0, 0, { said }), ended(1, 0));
    assert.deepEqual([end.exitCode, end.class, end.rank, end.report?.step], [0, 'done', 0, 7]);
  });

  it('is that of the rank that failed first, not of those that lost it, with the last report of rank 0', () => {
    const said = { class: 'peerLost', reason: 'PeerLost', rank: 0, message: 'lost rank 2', report };
    const end = endOf(
      ended(0, exitCodes.peerLost, { said }),
      ended(1, exitCodes.peerLost),
      ended(2, exitCodes.program),
    );
    assert.deepEqual([end.exitCode, end.class, end.rank, end.reason], [exitCodes.program, 'program', 2, 'R2']);
    assert.deepEqual([end.message, end.report?.step], ['said by 2', 7]);
  });

  it('names a rank that was killed and could say nothing', () => {
    const end = endOf(ended(4, exitCodes.peerLost), ended(5, null));
    assert.deepEqual([end.exitCode, end.class, end.rank, end.reason], [137, 'killed', 5, 'Killed']);
    assert.match(end.message, /^rank 5 was killed by SIGKILL; .* ran out of memory$/);
    assert.match(endOf(ended(1, null, { signal: 'SIGSEGV' })).message, /^rank 1 was killed by SIGSEGV$/);
    assert.match(
      endOf(ended(1, 77, { said: undefined })).message,
      /^rank 1 ended with exit code 77 and did not say why$/,
    );
  });

  it('is never that of a rank which had to be killed because it did not end with the others', () => {
    const end = endOf(ended(0, null, { isLeftover: true }), ended(1, exitCodes.peerLost));
    assert.deepEqual([end.exitCode, end.rank], [exitCodes.peerLost, 1]);
  });

  it('does not depend on the order in which it hears of them, and is a failure if any is', () => {
    const code = fc.constantFrom(null, ...Object.values(exitCodes), 1);
    const one = fc.tuple(code, fc.nat(3), fc.boolean());
    fc.assert(
      fc.property(fc.array(one, { minLength: 1, maxLength: 8 }), fc.infiniteStream(fc.nat()), (list, keys) => {
        const ends = list.map(([exit, atMs, isLeftover], rank) => ended(rank, exit, { atMs, isLeftover }));
        const shuffled = ends.map((end) => ({ end, key: keys.next().value })).sort((a, b) => a.key - b.key);
        const end = workerEnd(ends as [ProcessEnd, ...ProcessEnd[]]);
        if (ends.some((e) => e.code !== 0)) {
          assert.deepEqual(workerEnd(shuffled.map((s) => s.end) as [ProcessEnd, ...ProcessEnd[]]), end);
          assert.notEqual(end.exitCode, 0);
        } else assert.equal(end.exitCode, 0);
      }),
    );
  });
});

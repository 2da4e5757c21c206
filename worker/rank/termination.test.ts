import assert from 'node:assert/strict';
import { terminationMessage } from '@hayate/crds/worker-config.ts';
import { StorageError, storageError } from '../checkpoint/directory.ts';
import { AllReduceError } from '../communication/all-reduce-error.ts';
import { portInUse } from '../errors/port-in-use.ts';
import { MembershipError } from '../membership/member.ts';
import {
  afterPeer,
  exitCode,
  finished,
  terminated,
  terminationOf,
  terminationText,
  WorkerError,
} from './termination.ts';

describe('terminationOf', () => {
  it('gives every known error its exit code', () => {
    const failed = { reason: 'Threw', message: 'm', step: 3, blamedRank: undefined } as const;
    const cases: [unknown, number][] = [
      [new WorkerError({ ...failed, class: 'program' }), 3],
      [new WorkerError({ ...failed, class: 'nonFinite' }), 14],
      [new WorkerError({ ...failed, class: 'outOfMemory' }), 12],
      [new WorkerError({ ...failed, class: 'engineMissing' }), 15],
      [new WorkerError({ ...failed, class: 'deviceFailed' }), 18],
      [new MembershipError('peerLost', 'm', 2), 10],
      [new MembershipError('fenced', 'm'), 16],
      [new AllReduceError('allReduceTimeout', 'm'), 11],
      [new AllReduceError('corruptFrame', 'm'), 10],
      [portInUse('h', 1, 's', new Error('EADDRINUSE')), 2],
      [storageError('d', 'w', { code: 'ENOSPC' }), 17],
      [new StorageError('noRoom', 'm'), 19],
      [new StorageError('unusable', 'm'), 2],
      [terminated(1, 'now'), 143],
      [new TypeError('bug'), 1],
      ['thrown text', 1],
    ];
    for (const [error, code] of cases) assert.equal(exitCode(terminationOf(error)), code, String(error));
  });
});

describe('afterPeer', () => {
  const verdict = terminationOf(
    new MembershipError('peerLost', 'rank 1 failed first (terminated): it was asked to end', 1),
  );

  it('is what the group says, for a rank that nobody asked to end', () => {
    assert.equal(afterPeer(verdict, 0, false), verdict);
  });

  it('is 143 for a rank that was asked to end too, though its peer was asked earlier', () => {
    const termination = afterPeer(verdict, 0, true);
    assert.equal(exitCode(termination), 143);
    assert.equal(termination.blamedRank, 0);
    assert.match(termination.message, /^rank 0 was asked to end .*rank 1 failed first/);
  });

  it('is its own failure, asked or not, where the group blames this rank', () => {
    const own = terminationOf(new MembershipError('nonFinite', 'rank 0 had a NaN in its gradients', 0));
    assert.equal(afterPeer(own, 0, true), own);
  });
});

describe('terminationText', () => {
  it('carries the last report whole, after a success and beside the longest message', () => {
    const report = { job: { uid: 'u', attempt: 1 }, step: 9, totalSteps: 9, engine: 'wasm', weightsDigest: 'd' };
    for (const termination of [finished, { class: 'program', reason: 'Threw', message: 'x'.repeat(9000) } as const]) {
      const text = terminationText(termination, 0, report);
      assert.ok(Buffer.byteLength(text) <= 4096);
      assert.deepEqual(terminationMessage.parse(JSON.parse(text)).report, report);
    }
  });

  it('leaves out what a program has measured if that is too long', () => {
    const metrics = Object.fromEntries(Array.from({ length: 200 }, (_, at) => [`metric ${at}`, at / 7]));
    const report = { job: { uid: 'u', attempt: 1 }, step: 9, totalSteps: 9, engine: 'wasm', stoppedEarly: 'why' };
    const text = terminationText(finished, 0, { ...report, validation: { step: 9, metrics } });
    assert.deepEqual(terminationMessage.parse(JSON.parse(text)).report, report);
  });

  it('stays valid JSON of at most 4 KiB, however long and strange the message', () => {
    for (const unit of ['x', '疾', '"', '\u0000', '\ud83d']) {
      const text = terminationText({ class: 'program', reason: 'Threw', message: unit.repeat(9000), step: 4 }, 2);
      assert.ok(Buffer.byteLength(text) <= 4096);
      const { rank, step, message } = terminationMessage.parse(JSON.parse(text));
      assert.deepEqual([rank, step], [2, 4]);
      assert.ok(message.length > 500);
    }
  });
});

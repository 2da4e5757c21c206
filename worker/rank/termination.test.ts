import assert from 'node:assert/strict';
import { type FailureClass, failureMessages } from '@hayate/crds/exit-codes.ts';
import { terminationMessage } from '@hayate/crds/worker-report.ts';
import { AllReduceError } from '../errors/all-reduce-error.ts';
import { portInUse } from '../errors/port-in-use.ts';
import { StorageError, storageError } from '../io/storage/storage-error.ts';
import { MembershipError } from '../membership/member.ts';
import {
  afterGroupFailure,
  exitCode,
  finished,
  StartupPlanTracker,
  terminated,
  terminationOf,
  terminationText,
  WorkerError,
  withGpuFault,
  withVolumeAdvice,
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
      [new WorkerError({ ...failed, class: 'dataUnavailable' }), 20],
      [new MembershipError('peerLost', 'm', 2), 10],
      [new MembershipError('fenced', 'm'), 16],
      [new AllReduceError('allReduceTimeout', 'm'), 11],
      [new AllReduceError('corruptFrame', 'm'), 10],
      [portInUse('h', 1, 's', new Error('EADDRINUSE')), 2],
      [storageError('d', 'w', { code: 'ENOSPC' }), 17],
      [new StorageError('noSpace', 'm'), 19],
      [new StorageError('unusable', 'm'), 2],
      [terminated(1, 'now'), 143],
      [new TypeError('bug'), 1],
      ['thrown text', 1],
    ];
    for (const [error, code] of cases) assert.equal(exitCode(terminationOf(error)), code, String(error));
  });
});

describe('withGpuFault', () => {
  const classes = Object.keys(failureMessages) as FailureClass[];
  const failed = (cause: FailureClass) => ({ class: cause, reason: 'Threw', message: 'm', blamedRank: 2 }) as const;

  it('blames a faulted GPU for four classes, and changes no other class', () => {
    const changed = classes.filter((cause) => withGpuFault(failed(cause), () => 'ECC error').class !== cause);
    assert.deepEqual(changed.toSorted(), ['engineMissing', 'nonFinite', 'program', 'unknown']);
    const { class: cause, blamedRank, message } = withGpuFault(failed('nonFinite'), () => 'ECC error');
    assert.deepEqual([cause, blamedRank], ['deviceFailed', undefined]);
    assert.match(message, /^the GPU has faulted: ECC error; .*: m$/);
  });

  it('changes nothing on a sound GPU', () => {
    for (const cause of classes)
      assert.deepEqual(
        withGpuFault(failed(cause), () => undefined),
        failed(cause),
      );
  });
});

describe('StartupPlanTracker', () => {
  const outOfMemory = { class: 'outOfMemory', reason: 'OutOfMemory', message: 'm' } as const;

  it('names the estimate while compiling, and then the compiled peak until the step after the first update', () => {
    const tracker = new StartupPlanTracker('gpu');
    const peakBytes = () => tracker.attachTo(outOfMemory).startupPlan?.peakBytes;
    assert.equal(peakBytes(), undefined);
    tracker.reserved({ peakBytes: 99.5, poolBytes: 200 });
    assert.equal(peakBytes(), 100);
    tracker.built({ predictedPeakBytes: 90 });
    for (const expected of [90, 90, undefined]) {
      assert.equal(peakBytes(), expected);
      tracker.stepped();
    }
  });

  it('ignores the JavaScript heap and the memory of a peer', () => {
    const tracker = new StartupPlanTracker('gpu');
    tracker.reserved({ peakBytes: 100, poolBytes: 200 });
    const heap = { ...outOfMemory, reason: 'HeapOutOfMemory' } as const;
    const peer = terminationOf(new MembershipError('peerLost', 'rank 1 failed first (outOfMemory)', 1));
    for (const termination of [heap, peer]) assert.equal(tracker.attachTo(termination), termination);
  });
});

describe('afterGroupFailure', () => {
  const rootCause = terminationOf(
    new MembershipError('peerLost', 'rank 1 failed first (terminated): it received SIGTERM', 1),
  );

  it('returns the root cause if this rank received no SIGTERM', () => {
    assert.equal(afterGroupFailure(rootCause, 0, false), rootCause);
  });

  it('exits 143 if this rank received SIGTERM, even if a peer did first', () => {
    const termination = afterGroupFailure(rootCause, 0, true);
    assert.equal(exitCode(termination), 143);
    assert.equal(termination.blamedRank, 0);
    assert.match(termination.message, /^rank 0 received SIGTERM .*rank 1 failed first/);
  });

  it('keeps the failure of the blamed rank, regardless of SIGTERM', () => {
    const own = terminationOf(new MembershipError('nonFinite', 'rank 0 had a NaN in its gradients', 0));
    assert.equal(afterGroupFailure(own, 0, true), own);
  });
});

describe('terminationText', () => {
  it('includes the complete last report, on success and with an oversized message', () => {
    const report = { job: { uid: 'u', attempt: 1 }, step: 9, totalSteps: 9, engine: 'wasm', weightsDigest: 'd' };
    for (const termination of [finished, { class: 'program', reason: 'Threw', message: 'x'.repeat(9000) } as const]) {
      const text = terminationText(termination, 0, report);
      assert.ok(Buffer.byteLength(text) <= 4096);
      assert.deepEqual(terminationMessage.parse(JSON.parse(text)).report, report);
    }
  });

  it('omits validation metrics that do not fit', () => {
    const metrics = Object.fromEntries(Array.from({ length: 200 }, (_, at) => [`metric ${at}`, at / 7]));
    const report = { job: { uid: 'u', attempt: 1 }, step: 9, totalSteps: 9, engine: 'wasm', stoppedEarly: 'why' };
    const text = terminationText(finished, 0, { ...report, validation: { step: 9, metrics } });
    assert.deepEqual(terminationMessage.parse(JSON.parse(text)).report, report);
  });

  it('stays valid JSON within 4 KiB for any message', () => {
    for (const unit of ['x', '疾', '"', '\u0000', '\ud83d']) {
      const text = terminationText({ class: 'program', reason: 'Threw', message: unit.repeat(9000), step: 4 }, 2);
      assert.ok(Buffer.byteLength(text) <= 4096);
      const { rank, step, message } = terminationMessage.parse(JSON.parse(text));
      assert.deepEqual([rank, step], [2, 4]);
      assert.ok(message.length > 500);
    }
  });
});

describe('withVolumeAdvice', () => {
  const hasAdvice = (cause: FailureClass, message: string, absentVolume?: string) =>
    withVolumeAdvice({ class: cause, reason: 'ReadFailed', message }, absentVolume).message !== message;

  it("explains only a program's failure that names a path on the absent volume", () => {
    assert.ok(hasAdvice('program', 'no data files match /volume/*.jsonl', '/volume'));
    assert.ok(hasAdvice('dataFailed', "ENOENT: no such file or directory, scandir '/volume'", '/volume'));
    assert.ok(!hasAdvice('program', 'cannot read /volume/rows.jsonl'));
    assert.ok(!hasAdvice('program', 'cannot read /data/volume/rows.jsonl', '/volume'));
    assert.ok(!hasAdvice('peerLost', 'rank 0 could not write in /volume/checkpoints', '/volume'));
  });
});

import assert from 'node:assert/strict';
import { buildTraining } from '../compile/build.ts';
import { initialState } from '../compile/testing/initial-state.ts';
import { openEngine } from '../engine/open.ts';
import { MemorySnapshots } from './memory-snapshots.ts';
import { everything } from './testing/small-programs.ts';
import { postedOf, trainSingleRank } from './testing/train-single-rank.ts';

describe('MemorySnapshots', () => {
  const buffer = { tensors: [], step: new Int32Array(1) };

  it('spends at most 1 % of the time on draining and copying, and uses most of that', () => {
    let [nowMs, spentMs] = [0, 0];
    const snapshots = new MemorySnapshots(buffer, () => nowMs);
    for (let step = 1; step < 100_000; step++) {
      nowMs += 50;
      if (!snapshots.isDue) continue;
      assert.ok(spentMs <= 0.01 * nowMs);
      const [drainMs, copyMs] = [20, 10 + (step % 300)];
      nowMs += drainMs;
      snapshots.take(step, drainMs, () => (nowMs += copyMs));
      spentMs += drainMs + copyMs;
    }
    assert.ok(spentMs > 0.009 * nowMs);
  });

  it('marks the buffer as incomplete if the all-reduce fails during the copy', () => {
    const snapshots = new MemorySnapshots(buffer, () => 0);
    snapshots.take(3, 0, () => {});
    assert.equal(buffer.step[0], 3);
    assert.throws(() => snapshots.take(4, 0, () => assert.fail('aborted')));
    assert.equal(buffer.step[0], 0);
  });

  it('does not count a stall of the last pass as its own cost, although a GPU reports that stall late', async () => {
    const engine = await openEngine('wasm');
    const request = { program: everything, parameters: {}, batchSize: 8, seed: 7, recycling: true, engine };
    const training = await buildTraining(request);
    let enqueuedSeconds = 0;
    let reportedSeconds = 0;
    engine.stalls.totalSeconds = () => reportedSeconds;
    engine.synchronize = () => void (reportedSeconds = enqueuedSeconds);
    const result = await trainSingleRank(training, {
      snapshotBuffer: { tensors: initialState(training).tensors, step: new Int32Array(1) },
      clock: () => 0,
      awaitStopDecision: () => void (enqueuedSeconds += 1),
      stopAfter: () => 1,
    });
    assert.deepEqual(
      postedOf(result, 'memorySnapshot').map(({ pauseSeconds }) => pauseSeconds),
      [0],
    );
  });
});

import assert from 'node:assert/strict';
import { CompilationTracker } from './compilation.ts';

function open(rank: number) {
  let nowMs = 0;
  const lines: string[] = [];
  const tracker = new CompilationTracker(
    rank,
    () => nowMs,
    (line) => lines.push(line),
  );
  const wait = (seconds: number) => {
    nowMs += 1000 * seconds;
    tracker.logProgress();
  };
  return { tracker, lines, wait };
}

describe('CompilationTracker', () => {
  it('reports progress until training starts', () => {
    const { tracker, lines, wait } = open(0);
    tracker.update({ done: 0, cached: 0, total: 3 });
    tracker.update({ done: 2, cached: 1, total: 3 });
    wait(60);
    assert.deepEqual(tracker.status, { compilation: { done: 2, cached: 1, total: 3, seconds: 60 } });
    tracker.update({ done: 3, cached: 1, total: 3 });
    wait(5);
    tracker.trainingStarted();
    wait(20);
    assert.deepEqual(tracker.status, {});
    assert.deepEqual(lines, [
      'compiling: 0/3 executables, 0 s',
      'compiling: 2/3 executables, 60 s',
      'executables ready after 60.0 s: 2 compiled, 1 from the cache',
    ]);
  });

  it('adds a compilation during training to the totals, but not to the status', () => {
    const { tracker, lines, wait } = open(1);
    for (const cached of [1, 0]) {
      tracker.update({ done: 0, cached: 0, total: 1 });
      wait(2);
      tracker.update({ done: 1, cached, total: 1 });
      tracker.trainingStarted();
    }
    assert.deepEqual([tracker.totals, tracker.status], [{ compiled: 1, cached: 1, seconds: 4 }, {}]);
    assert.equal(lines[0], 'waiting for rank 0 to compile: 0/1 executables, 0 s');
  });

  it('is silent on an engine without a compiler', () => {
    const { tracker, lines, wait } = open(0);
    tracker.trainingStarted();
    wait(20);
    assert.deepEqual([lines, tracker.status], [[], {}]);
  });
});

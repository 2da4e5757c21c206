import assert from 'node:assert/strict';
import { StragglerDetector } from './stragglers.ts';

type Phase = [steps: number, dataSeconds: number[], computeSeconds: number[]];

/** Simulates synchronous steps, with seconds per rank, and returns the reported changes. */
function changesOf(...phases: [Phase, ...Phase[]]) {
  const changes: unknown[] = [];
  const totals = phases[0][1].map(() => ({ steps: 0, seconds: 0, dataSeconds: 0, exposedSeconds: 0 }));
  const detector = new StragglerDetector(totals.length, (straggler) => changes.push(straggler));
  for (const [steps, data, compute] of phases) {
    const busy = data.map((seconds, rank) => seconds + compute[rank]!);
    for (let step = 0; step < steps; step++) {
      totals.forEach((total, rank) => {
        total.steps += 1;
        total.seconds += Math.max(...busy);
        total.dataSeconds += data[rank]!;
        total.exposedSeconds += Math.max(...busy) - busy[rank]!;
        detector.record(rank, { ...total });
      });
      detector.check();
    }
  }
  return changes;
}

describe('StragglerDetector', () => {
  const healthy: Phase = [1000, [0, 0], [0.25, 0.25]];

  it('names a rank whose data becomes slow late in a run, until it recovers', () => {
    const changes = changesOf(healthy, [30, [0, 1], [0.25, 0.25]], healthy);
    assert.deepEqual(changes, [{ rank: 1, cause: 'data', delaySeconds: 1 }, undefined]);
  });

  it('names a rank that computes slowly, also if steps take minutes', () => {
    assert.deepEqual(changesOf([4, [0, 0, 0], [120, 60, 60]]), [{ rank: 0, cause: 'compute', delaySeconds: 60 }]);
  });

  it('ignores a single pause, small differences, and a slowdown of all ranks', () => {
    assert.deepEqual(changesOf(healthy, [1, [0, 0], [0.25, 20]], [100, [0, 0], [1, 1.25]], [100, [5, 5], [1, 1]]), []);
  });
});

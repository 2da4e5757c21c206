import assert from 'node:assert/strict';
import { AllReduceError } from '../../../communication/all-reduce-error.ts';
import type { DevicePlan } from '../../../communication/device/plan.ts';
import type { LinkConstants } from '../../../communication/types.ts';
import { calibrateLinks, type Programmable } from './calibrate.ts';

/** A fake engine and all-reduce that follow the cost model exactly, plus a connection delay on first contact. */
function follows(constants: LinkConstants, failure?: Error) {
  let seconds = 0;
  let plan: DevicePlan | undefined;
  const met = new Set<string>();
  const engine = {
    mark: () => seconds,
    between: (from: number, to: number) => 1000 * (to - from),
    clearMarks: () => {},
  };
  const allReduce: Programmable = {
    prepareSteps: (next) => {
      plan = next;
    },
    allocate: (types) => types.map((buffer) => ({ buffer, shape: buffer.shape, dtype: 'float32' })),
    start: ({ bucket }) => {
      const { stream, steps } = plan?.buckets[bucket] ?? assert.fail(`no bucket ${bucket}`);
      for (const step of steps) {
        if (step.kind === 'add') {
          seconds += 4 * step.length * step.others * constants.gammaSecondsPerByte;
          continue;
        }
        const received = step.messages.filter(({ kind }) => kind === 'receive');
        const bytes = received.reduce((sum, { length }) => sum + 4 * length, 0);
        seconds += constants.alphaSeconds + step.messages.length * constants.overheadSeconds;
        seconds += bytes * constants.betaSecondsPerByte;
        for (const { peer } of step.messages) {
          if (!met.has(`${stream} ${peer}`)) seconds += 0.3;
          met.add(`${stream} ${peer}`);
        }
      }
    },
    join: () => {},
    check: () => {
      if (failure !== undefined) throw failure;
    },
  };
  return { engine, allReduce, met };
}

describe('calibrateLinks', () => {
  const constants = {
    alphaSeconds: 12e-6,
    betaSecondsPerByte: 1 / 300e9,
    gammaSecondsPerByte: 1 / 1500e9,
    overheadSeconds: 2e-6,
  };

  it('recovers the constants of links that follow the cost model', () => {
    for (const worldSize of [2, 3, 16]) {
      const { engine, allReduce } = follows(constants);
      const found = calibrateLinks(engine, allReduce, { rank: 1, worldSize });
      for (const [name, value] of Object.entries(constants)) {
        const ratio = found[name as keyof typeof constants] / value;
        assert.ok(Math.abs(ratio - 1) < 0.02, `${name} is off by a factor of ${ratio}`);
      }
    }
  });

  it('connects to every peer on both streams before training starts', () => {
    const { engine, allReduce, met } = follows(constants);
    calibrateLinks(engine, allReduce, { rank: 2, worldSize: 5 });
    const expected = ['bulk', 'urgent'].flatMap((stream) => [0, 1, 3, 4].map((peer) => `${stream} ${peer}`));
    assert.deepEqual([...met].toSorted(), expected);
  });

  it('fails if a peer is lost', () => {
    const lost = new AllReduceError('peerLost', 'rank 0 is gone');
    const { engine, allReduce } = follows(constants, lost);
    assert.throws(() => calibrateLinks(engine, allReduce, { rank: 1, worldSize: 2 }), lost);
  });
});

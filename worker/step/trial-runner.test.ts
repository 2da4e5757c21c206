import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { TrialResult } from '../communication/schedule/order-trial.ts';
import type { Order } from '../communication/types.ts';
import { TrialRunner } from './trial-runner.ts';

interface Attempt {
  startStep: number;
  steps: number;
  /** For each rank, the steps after which it saves. The next step then takes long on all ranks. */
  drains: readonly (readonly number[])[];
  secondsOf: (order: Order, rank: number) => number;
}

/** Runs each rank twice: first to collect what it submits, and then with the sum over all ranks. */
function simulate({ startStep, steps, drains, secondsOf }: Attempt) {
  const runRank = (rank: number, sums: Float32Array | undefined) => {
    const seen = { orders: [] as Order[], submittedIn: [] as number[], results: [] as TrialResult[] };
    let order: Order = 'Priority';
    let values: Float32Array = new Float32Array();
    let step = startStep + 1;
    const reducer = {
      setOrder: (next: Order) => void (order = next),
      submitValues: (_: number, own: Float32Array) => {
        values = own.slice();
        seen.submittedIn.push(step);
      },
      awaitValues: () => sums ?? values,
    };
    const onResult = (result: TrialResult) => void seen.results.push(result);
    const trial = new TrialRunner({ reducer, bucket: 0, worldSize: drains.length, startStep, steps, onResult });
    for (; step <= steps; step++) {
      trial.beginStep(step);
      // Like a GPU, reports a step only during the next one.
      const pauseSeconds = drains.flat().includes(step - 2) ? 1000 : 0;
      trial.recordTime(step - 1, secondsOf(seen.orders.at(-1) ?? order, rank) + pauseSeconds);
      seen.orders.push(order);
      trial.endStep(step, drains[rank]!.includes(step));
    }
    return { seen, values };
  };
  const all = drains.map((_, rank) => runRank(rank, undefined).values);
  const sums = all.reduce((sum, values) => sum.map((value, at) => value + values[at]!));
  return drains.map((_, rank) => runRank(rank, sums).seen);
}

describe('TrialRunner', () => {
  const slowPriority = (order: Order) => (order === 'FIFO' ? 1 : 2);

  it('decides early in a resumed attempt, by the mean of the ranks, and keeps its choice', () => {
    const secondsOf = (order: Order, rank: number) => (order === 'FIFO' ? [3, 1] : [2, 6])[rank]!;
    const { orders, submittedIn, results } = simulate({ startStep: 500, steps: 600, drains: [[], []], secondsOf })[0]!;
    assert.deepEqual(submittedIn, [554]);
    assert.deepEqual(results, [{ order: 'FIFO', measured: { prioritySeconds: 4, fifoSeconds: 2 } }]);
    assert.deepEqual(new Set(orders.slice(0, 12)), new Set(['Priority']));
    assert.deepEqual(new Set(orders.slice(53)), new Set(['FIFO']));
  });

  it("leaves out the steps that another rank's checkpoints have delayed", () => {
    const everyFourSteps = Array.from({ length: 20 }, (_, at) => 4 * at);
    const [, rank1] = simulate({ startStep: 0, steps: 60, drains: [everyFourSteps, []], secondsOf: slowPriority });
    assert.deepEqual(rank1!.results, [{ order: 'FIFO', measured: { prioritySeconds: 2, fifoSeconds: 1 } }]);
  });

  it('gives all ranks the same orders and collectives, and begins only a trial that the attempt can finish', () => {
    const drains = fc.array(fc.array(fc.nat(100), { maxLength: 20 }), { minLength: 2, maxLength: 4 });
    const property = fc.property(fc.nat(20), fc.nat(80), drains, (startStep, length, ofRanks) => {
      const secondsOf = (order: Order, rank: number) => slowPriority(order) + (order === 'FIFO' ? rank : 0);
      const [first, ...others] = simulate({ startStep, steps: startStep + length, drains: ofRanks, secondsOf });
      for (const other of others) assert.deepEqual(other, first);
      assert.equal(first!.results.length, length >= 34 ? 1 : 0);
      assert.equal(first!.orders.includes('FIFO'), length >= 34);
    });
    fc.assert(property, { seed: 1, numRuns: 200 });
  });
});

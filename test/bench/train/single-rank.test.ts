import assert from 'node:assert/strict';
import { buildTraining } from '../../../worker/compile/build.ts';
import { extendEngine, openTestEngine } from '../../../worker/engine/testing/test-engines.ts';
import { defineTraining } from '../../../worker/program/define.ts';
import { trainSingleRank } from './single-rank.ts';

const program = defineTraining({
  model: (tf) => tf.sequential({ layers: [tf.layers.dense({ inputShape: [1], units: 1 })] }),
  loss: 'meanSquaredError',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
  *data() {
    for (;;) yield { x: Float32Array.of(1), y: Float32Array.of(0) };
  },
});

describe("the window of a benchmark's timed steps", () => {
  for (const [steps, warmupSteps] of [
    [1, 1],
    [1, 2],
    [3, 4],
  ] as const)
    it(`holds ${steps} whole steps after ${warmupSteps}, although the host notices the end of a step late`, async () => {
      const wasm = await openTestEngine('wasm');
      // The host blocks for the 25 s of each step while it enqueues, and sees a result only by waiting for it.
      let nowMs = 0;
      const engine = extendEngine(wasm, {
        send: (...args: Parameters<typeof wasm.send>) => {
          nowMs += 25_000;
          return wasm.send(...args);
        },
        transfers: { arrived: () => false, wait() {}, endOfExecutions: () => 0 },
      });
      const request = { program, parameters: {}, batchSize: 1, seed: 0, recycling: true, singleRank: true, engine };
      const options = { clock: () => nowMs, pause: async () => void (nowMs += 60_000) };
      const { windowSeconds } = await trainSingleRank(await buildTraining(request), steps, warmupSteps, options);
      assert.equal(windowSeconds, 25);
    });
});

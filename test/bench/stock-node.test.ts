import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { buildTraining } from '../../worker/compile/build.ts';
import { hostFloat32 } from '../../worker/engine/engine.ts';
import { openEngine } from '../../worker/engine/open.ts';
import { skipTest } from '../../worker/engine/testing/skip.ts';
import type { TrainingProgram } from '../../worker/program/define.ts';
import { chosenModels, type Model, trainingOf } from './models.ts';
import { runStockNode } from './stock-node-run.ts';
import { stockPaths } from './stock-tensorflow/paths.ts';
import { withResidentBatch } from './train/resident-batch.ts';
import { trainSingleRank } from './train/single-rank.ts';

/** With small batches, batch normalization amplifies rounding differences between engines after the first update. */
const models = [
  { values: { model: 'mnist', batch: '16' }, comparedSteps: 3 },
  { values: { model: 'vgg16', batch: '8', 'image-size': '32', width: '0.125' }, comparedSteps: 3 },
  { values: { model: 'resnet50', batch: '8', 'image-size': '64', width: '0.125' }, comparedSteps: 1 },
];

describe("TensorFlow.js's Node backend @native", () => {
  before(function () {
    if (!existsSync(stockPaths(process.env).directory))
      skipTest(this, 'the backend is not installed; run npm run bench -- stock-setup');
  });

  for (const { values, comparedSteps } of models) {
    for (const isBatchResident of [false, true]) {
      const which = isBatchResident ? 'the same batch' : 'a new batch';
      it(`matches the wasm engine's losses on ${values.model} with ${which} every step`, async function () {
        this.timeout(30_000);
        const options = ofRank0(await trainingOf(chosenModels(values)[0] as Model, values));
        const opened = { program: options.program, engine: await openEngine('wasm') };
        const request = { ...options, ...(isBatchResident ? withResidentBatch(opened) : opened), recycling: true };
        const ours = await trainSingleRank(await buildTraining(request), 2, 1);
        const run = { ...options, ...hostFloat32, warmupSteps: 1, steps: 2, isBatchResident };
        const stock = await runStockNode(run);
        assert.equal(stock.losses.length, 3);
        for (const [step, loss] of stock.losses.slice(0, comparedSteps).entries()) {
          const other = ours.losses[step] as number;
          assert.ok(Math.abs(loss - other) < 1e-5 * other, `${stock.losses.join(', ')}\n${ours.losses.join(', ')}`);
        }
        assert.ok(stock.windowSeconds > 0);
      });
    }
  }
});

/** Makes the program yield rank 0's batches on every rank. */
function ofRank0<T extends { program: TrainingProgram }>(options: T): T {
  const { program } = options;
  return { ...options, program: { ...program, data: (context) => program.data({ ...context, rank: 0 }) } };
}

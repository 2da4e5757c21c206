import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { captureTraining } from '../../graph/capture.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import { defineTraining } from '../../program/define.ts';
import { trainedModel, writeModel } from '../export/write-model.ts';
import { loadModel } from './load-model.ts';

const program = defineTraining({
  model: (tf) => tf.sequential({ layers: [tf.layers.dense({ inputShape: [1], units: 1, useBias: false })] }),
  loss: 'mse',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
  data: () => [],
});

describe('predict of loadModel', () => {
  let folder: string;
  before(() => {
    folder = mkdtempSync(path.join(tmpdir(), 'hayate-predict-'));
  });
  after(() => rmSync(folder, { recursive: true }));

  async function timesThree(dataset: Record<string, unknown>) {
    const { graph, described } = await captureTraining({ program, parameters: {}, batchSize: 1, seed: 0 });
    const tensors = graph.variables.map(({ name, shape }) => ({ name, shape, data: Float32Array.of(3) }));
    const model = trainedModel({ ...described.model, metadata: { dataset } }, { step: 1, tensors });
    await writeModel(folder, model, ['tfjs'], defaultStorage);
    return (await loadModel(folder)).predict;
  }

  it('takes rows of any interface after a CSV dataset, and no lists, which would skip the scaling', async () => {
    interface House {
      area: number;
      city?: string;
    }
    const column = { mean: 10, std: 2, fillsMissing: false };
    const predict = await timesThree({
      csv: { features: [{ name: 'area', ...column }], target: { name: 'price', ...column } },
    });
    const houses: House[] = [{ area: 12 }];
    assert.deepEqual(predict(houses), [[16]]);
    assert.throws(() => predict([[12]]), /sample 0: it must be a row with the columns area/);
  });

  it('refuses anything but a list of samples of finite numbers', async () => {
    const predict = await timesThree({ csv: 'only a note.csv' });
    assert.deepEqual(predict([[2], Float32Array.of(1)]), [[6], [3]]);
    assert.throws(() => predict([[1], [Number.NaN]]), /sample 1: its value 0 is NaN/);
    assert.throws(() => predict([[null]]), /sample 0: its value 0 is null/);
    // @ts-expect-error: a script in JavaScript can do this
    assert.throws(() => predict({ area: 1 }), /write predict\(\[sample\]\)/);
  });
});

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { stateInitializers } from '../../../worker/compile/initial-state.ts';
import { initialState } from '../../../worker/compile/testing/initial-state.ts';
import { tf } from '../../../worker/engine/tf.ts';
import { captureTraining } from '../../../worker/graph/capture.ts';
import type { Layer } from '../../../worker/graph/layers.ts';
import { defaultStorage } from '../../../worker/io/storage/open-storage.ts';
import { trainedModel, writeModel } from '../../../worker/models/export/write-model.ts';
import { matchWeights } from '../../../worker/models/files/initial-weights.ts';
import { readWeights } from '../../../worker/models/files/read-weights.ts';
import type { SourceTensor } from '../../../worker/models/files/source-tensor.ts';
import { materialize } from '../../../worker/models/files/testing/materialize.ts';
import type { TrainingProgram } from '../../../worker/program/define.ts';

const optimizer = { kind: 'sgd', learningRate: 0.1 } as const;

async function traced(layers: () => Layer[], more: Partial<TrainingProgram> = {}) {
  const model = () => {
    const input = tf.layers.inputLayer({ inputShape: [2, 3] });
    return tf.sequential({ layers: [input, ...layers(), tf.layers.dense({ name: 'head', units: 1 })] });
  };
  const program: TrainingProgram = { model, loss: 'mse', optimizer: () => optimizer, data: () => [], ...more };
  const captured = await captureTraining({ program, parameters: {}, batchSize: 2, seed: 1 });
  return { saved: captured.described.model, initializers: stateInitializers(captured, optimizer) };
}

async function match(layers: () => Layer[], file: SourceTensor[], more: Partial<TrainingProgram> = {}) {
  const { saved, initializers } = await traced(layers, more);
  return matchWeights(initializers, saved.weights, file, saved.loading);
}

const tensor = (name: string, ...shape: number[]) => ({ name, shape, data: new Float32Array() });

describe('initialWeights', () => {
  let folder: string;
  beforeEach(() => (folder = mkdtempSync(path.join(tmpdir(), 'hayate-stages-'))));
  afterEach(() => rmSync(folder, { recursive: true }));

  async function exported(layers: () => Layer[]) {
    const { saved, initializers } = await traced(layers);
    const model = trainedModel(saved, initialState({ initializers }));
    await writeModel(folder, model, ['tfjs', 'safetensors'], defaultStorage);
    return model;
  }

  it('must have each frozen weight, unless randomWeights names it', async () => {
    const layers = () => [tf.layers.dense({ name: 'back_bone', units: 2, trainable: false })];
    const file = [tensor('backbone.weight', 2, 3), tensor('head.bias', 1)];
    await assert.rejects(
      match(layers, file),
      /lacks the frozen weights back_bone\/kernel, which .* also has backbone\.weight; .*randomWeights: \['back_bone\/\*'\]$/,
    );
    const { missing, missingFrozen } = await match(layers, file, { randomWeights: ['back_bone/*'] });
    assert.deepEqual([missing, missingFrozen], [['back_bone/kernel', 'back_bone/bias', 'head/kernel'], []]);
  });

  it('may lack a frozen weight that is not random, or that the program gives', async () => {
    const file = [tensor('head.bias', 1)];
    const frozen = (settings: object) => () => [
      tf.layers.dense({ name: 'base', units: 2, trainable: false, ...settings }),
    ];
    const given = () => frozen({ weights: [tf.ones([3, 2]), tf.ones([2])] })();
    for (const layers of [given, frozen({ kernelInitializer: 'ones' }), () => [tf.layers.batchNormalization()]])
      assert.deepEqual((await match(layers, file)).matched, ['head/bias']);
    const seeded = frozen({ kernelInitializer: tf.initializers.heNormal({ seed: 1 }) });
    for (const layers of [seeded, frozen({ units: 2 ** 16 })])
      await assert.rejects(match(layers, file), /lacks the frozen weights base\/kernel, which/);
  });

  const wrappings = {
    alone: (layer: Layer) => layer,
    bidirectional: (layer: Layer) => tf.layers.bidirectional({ name: 'lstm', layer: layer as never }),
  };
  for (const [how, wrap] of Object.entries(wrappings)) {
    it(`of an LSTM with sigmoid gates need a stated recurrentActivation: ${how}`, async () => {
      const layers = (settings: object) => () => [wrap(tf.layers.lstm({ name: 'lstm', units: 2, ...settings }))];
      await exported(layers({ recurrentActivation: 'sigmoid' }));
      const ofPyTorch = [tensor('lstm.weight_ih_l0', 8, 3), tensor('lstm.weight_hh_l0', 8, 2)];
      for (const file of [ofPyTorch, await readWeights('model.json', folder)]) {
        await assert.rejects(match(layers({}), file), /weights of lstm .* write recurrentActivation: 'sigmoid', or/);
        for (const recurrentActivation of ['sigmoid', 'hardSigmoid'])
          assert.ok((await match(layers({ recurrentActivation }), file)).matched.includes('lstm/kernel'));
      }
    });
  }

  it('keep their places in a wrapper when a layer is unfrozen', async () => {
    const layers = (trainable: boolean) => () => {
      const frame = [
        tf.layers.dense({ inputShape: [3], units: 3, trainable, kernelInitializer: 'ones' }),
        tf.layers.dense({ units: 3 }),
      ];
      return [tf.layers.timeDistributed({ layer: tf.sequential({ layers: frame }) })];
    };
    await exported(layers(false));
    for (const name of ['model.json', 'model.safetensors']) {
      const { sources, missing } = await match(layers(true), await readWeights(name, folder));
      assert.deepEqual(missing, []);
      assert.deepEqual([...(await materialize(sources.get('timedistributed1/kernel')!)).data], Array(9).fill(1), name);
    }
  });
});

import assert from 'node:assert/strict';
import { captureBackend } from '../engine/capture/capture-backend.ts';
import { type LayersModel, tf } from '../engine/tf.ts';
import { fromConfig } from '../models/hugging-face/build-model.ts';
import { applyLayers, classTokenPooling } from '../program/layers.ts';
import { classTokenTail } from './class-token-tail.ts';

function layersOfTail(model: LayersModel) {
  const layers = [...classTokenTail(model)].map(({ sourceLayer }) => sourceLayer);
  const names = layers.filter(({ weights }) => weights.length > 0).map(({ name }) => name);
  model.dispose();
  return names.sort();
}

describe('the layers that run only on class tokens', () => {
  before(() => captureBackend());

  for (const lora of [undefined, { rank: 2, targetModules: 'all-linear' as const }])
    it(`are those after BERT's last attention, ${lora ? 'with' : 'without'} LoRA`, () => {
      const sizes = { vocab_size: 8, hidden_size: 4, intermediate_size: 8, num_attention_heads: 2 };
      const { build } = fromConfig({ model_type: 'bert', num_hidden_layers: 2, ...sizes });
      const expected = ['attention.output.LayerNorm', 'intermediate.dense', 'output.LayerNorm', 'output.dense'];
      assert.deepEqual(
        layersOfTail(build(tf, { sequenceLength: 6, labels: ['a', 'b'], lora })),
        expected.map((name) => `bert.encoder.layer.1.${name}`),
      );
    });

  const dense = (name: string, settings = {}) => tf.layers.dense({ name, units: 4, ...settings });
  class Mixing extends (dense('stock').constructor as new (settings: object) => ReturnType<typeof dense>) {}
  const seeingAllTokens = {
    'a normalization over tokens': () => tf.layers.layerNormalization({ axis: [1, 2] }),
    'dropout with a noise shape': () => tf.layers.dropout({ rate: 0.5, noiseShape: [1, 6, 1] }),
    'an activity regularizer': () => dense('penalized', { activityRegularizer: tf.regularizers.l2() }),
    "a program's subclass": () => new Mixing({ units: 4 }),
    'a convolution': () => tf.layers.conv1d({ filters: 4, kernelSize: 3, padding: 'same' }),
  };
  for (const [what, create] of Object.entries(seeingAllTokens))
    it(`begin after ${what}`, () => {
      const inputs = tf.input({ shape: [6, 4] });
      const outputs = applyLayers(inputs, dense('before'), create(), dense('after'), classTokenPooling());
      assert.deepEqual(layersOfTail(tf.model({ inputs, outputs })), ['after']);
    });

  it('leave out what another layer or an output reads in full', () => {
    const inputs = tf.input({ shape: [6, 4] });
    const averaged = applyLayers(inputs, dense('averaged'));
    const returned = applyLayers(inputs, dense('returned'));
    const sum = applyLayers([averaged, returned], tf.layers.add());
    const pooled = applyLayers(sum, dense('after'), classTokenPooling());
    const outputs = [pooled, returned, applyLayers(averaged, tf.layers.globalAveragePooling1d())];
    assert.deepEqual(layersOfTail(tf.model({ inputs, outputs })), ['after']);
  });
});

import assert from 'node:assert/strict';
import { type LayersModel, type Tensor, tf } from '../../engine/tf.ts';
import { weightOrigins } from '../../graph/named-weights.ts';
import type { StateTensor } from '../../graph/saved-model.ts';
import { layerTree } from '../../layers/layer-tree.ts';
import { pytorchWeight, withRecurrentKernels } from './pytorch-weights.ts';
import { materialize } from './testing/materialize.ts';

import '@tensorflow/tfjs-backend-cpu';

const numbers = (...shape: number[]) =>
  Float32Array.from({ length: shape.reduce((product, size) => product * size, 1) }, (_, at) => ((at % 7) - 3) / 4);
const weight = (name: string, ...shape: number[]): [string, StateTensor] => [
  name,
  { name, shape, data: numbers(...shape) },
];

describe('PyTorch weights', () => {
  before(() => tf.setBackend('cpu'));

  /** The layer's output after loading its weights from `file`. */
  const outputOf = async (layer: LayersModel['layers'][number], input: Tensor, file: Map<string, StateTensor>) => {
    layer.build(input.shape);
    layer.setWeights(
      await Array.fromAsync(layer.weights, async ({ originalName, shape }) => {
        const found = pytorchWeight(`${layer.name}/${originalName}`, shape as number[], file);
        assert.ok(found, originalName);
        assert.deepEqual(found.shape, shape, originalName);
        return tf.tensor((await materialize(found)).data, shape as number[]);
      }),
    );
    return [...(layer.apply(input) as Tensor).dataSync()];
  };
  const image = () => tf.transpose(tf.tensor(numbers(1, 2, 3, 3), [1, 2, 3, 3]), [0, 2, 3, 1]);

  // The expected values come from torch.nn.Conv2d, Linear and so on, with the same weights and inputs.
  it('reproduce Conv2d', async () => {
    const file = new Map([weight('stem.0.weight', 3, 2, 2, 2), weight('stem.0.bias', 3)]);
    const layer = tf.layers.conv2d({ name: 'stem.0', filters: 3, kernelSize: 2 });
    assert.deepEqual(
      await outputOf(layer, image(), file),
      [-0.1875, -0.8125, -0.5625, 0.9375, -0.0625, -0.1875, -0.75, 0.5625, -0.3125, -1.375, -0.875, 0.5],
    );
  });

  it('reproduce a depthwise Conv2d with a depth multiplier', async () => {
    const file = new Map([weight('depth.weight', 4, 1, 2, 2)]);
    const layer = tf.layers.depthwiseConv2d({ name: 'depth', kernelSize: 2, depthMultiplier: 2, useBias: false });
    assert.deepEqual(
      await outputOf(layer, image(), file),
      [
        0.8125, -0.625, 0.3125, -0.875, 0.4375, -0.4375, -0.25, 0, -0.3125, 1.25, -0.5, 1.3125, -0.25, 0.125, -0.1875,
        0,
      ],
    );
  });

  it('reproduce ConvTranspose2d', async () => {
    const file = new Map([weight('up.weight', 2, 3, 2, 2)]);
    const layer = tf.layers.conv2dTranspose({ name: 'up', filters: 3, kernelSize: 2, strides: 2, useBias: false });
    assert.deepEqual(
      (await outputOf(layer, image(), file)).slice(0, 12),
      [0.4375, -0.125, 0.1875, 0.1875, -0.375, 0.375, 0.375, -0.125, 0.25, 0.25, -0.25, 0.125],
    );
  });

  it('reproduce Conv1d and Linear', async () => {
    const sequence = tf.transpose(tf.tensor(numbers(1, 2, 4), [1, 2, 4]), [0, 2, 1]);
    const conv1d = tf.layers.conv1d({ name: 'c', filters: 3, kernelSize: 2, useBias: false });
    assert.deepEqual(
      await outputOf(conv1d, sequence, new Map([weight('c.weight', 3, 2, 2)])),
      [0.75, -0.625, 0.625, 0.375, -0.4375, 0.5, 0, 1.0625, -0.0625],
    );
    const linear = tf.layers.dense({ name: 'fc', units: 2 });
    const file = new Map([weight('fc.weight', 2, 3), weight('fc.bias', 2)]);
    assert.deepEqual(await outputOf(linear, tf.tensor(numbers(1, 3), [1, 3]), file), [0.125, -0.75]);
  });

  it('reproduce Linear after a channels-first flatten', async () => {
    const channelsFirst = tf.layers.permute({ dims: [3, 1, 2] }).apply(image()) as Tensor;
    const flat = tf.layers.flatten().apply(channelsFirst) as Tensor;
    const linear = tf.layers.dense({ name: 'fc', units: 2, useBias: false });
    assert.deepEqual(await outputOf(linear, flat, new Map([weight('fc.weight', 2, 18)])), [4.375, -2.375]);
  });

  it('reproduce the Conv1D layers of GPT-2, including square ones', async () => {
    const file = new Map([
      weight('attn.c_attn.weight', 3, 9),
      weight('attn.c_attn.bias', 9),
      weight('attn.c_proj.weight', 3, 3),
      weight('attn.c_proj.bias', 3),
    ]);
    const outputs = await Array.fromAsync(['attn.c_attn', 'attn.c_proj'], (name, at) =>
      outputOf(tf.layers.dense({ name, units: [9, 3][at] as number }), tf.tensor(numbers(1, 3), [1, 3]), file),
    );
    // From transformers.pytorch_utils.Conv1D.
    assert.deepEqual(outputs, [
      [-0.125, -0.25, -0.375, -0.0625, -0.1875, 0.5625, 0.4375, -0.125, -0.25],
      [-0.375, -0.0625, -0.1875],
    ]);
  });

  it('reproduce a two-layer bidirectional LSTM', async () => {
    const parts = (suffix: string, inputs: number) => [
      weight(`enc.weight_ih${suffix}`, 12, inputs),
      weight(`enc.weight_hh${suffix}`, 12, 3),
      weight(`enc.bias_ih${suffix}`, 12),
      weight(`enc.bias_hh${suffix}`, 12),
    ];
    const file = ['_l0', '_l0_reverse', '_l1', '_l1_reverse'].flatMap((suffix, at) => parts(suffix, at < 2 ? 2 : 6));
    const found = new Map(
      (await Array.fromAsync(withRecurrentKernels(file.map(([, tensor]) => tensor)), materialize)).map((tensor) => [
        tensor.name,
        tensor,
      ]),
    );
    const twoWays = (name: string, inputShape: number[]) => {
      const layer = tf.layers.lstm({ units: 3, returnSequences: true, recurrentActivation: 'sigmoid' });
      return tf.layers.bidirectional({ name, inputShape, layer, mergeMode: 'concat' });
    };
    const model = tf.sequential({ layers: [twoWays('enc', [3, 2]), twoWays('enc_l1', [3, 6])] });
    const names = [...weightOrigins(layerTree(model)).values()].map(({ name }) => name);
    assert.deepEqual([...found.keys()].sort(), names.sort());
    model.setWeights(
      [...weightOrigins(layerTree(model)).values()].map(({ name }) => {
        const { data, shape } = found.get(name) as StateTensor;
        return tf.tensor(data, [...shape]);
      }),
    );
    const output = (model.predict(tf.tensor(numbers(1, 3, 2), [1, 3, 2])) as Tensor).dataSync();
    const expected = [0.11278, -0.20244, -0.42431, 0.06556, -0.13058, -0.14808];
    expected.forEach((value, at) => assert.ok(Math.abs((output[12 + at] as number) - value) < 1e-5));
  });

  it('are not converted for GRUs, which TensorFlow.js computes differently', () => {
    const file = [weight('gru.weight_ih_l0', 9, 2), weight('gru.weight_hh_l0', 9, 3)].map(([, tensor]) => tensor);
    assert.deepEqual(withRecurrentKernels(file), file);
  });

  it('are not transposed in Flax files, which use the TensorFlow axis order', () => {
    const file = new Map([weight('fc.kernel', 2, 2)]);
    assert.deepEqual(pytorchWeight('fc/kernel', [2, 2], file), file.get('fc.kernel'));
  });

  it('of normalization and embedding layers are found by their PyTorch names', () => {
    const file = new Map(
      ['bn.weight', 'bn.bias', 'bn.running_mean', 'bn.running_var', 'words.weight', 'old.gamma'].map((name) =>
        weight(name, 2),
      ),
    );
    const names = ['bn/gamma', 'bn/beta', 'bn/moving_mean', 'bn/moving_variance', 'words/embeddings', 'old/gamma'];
    assert.deepEqual(
      names.map((name) => pytorchWeight(name, [2], file)?.name),
      [...file.keys()],
    );
    assert.equal(pytorchWeight('lstm/recurrent_kernel', [2], file), undefined);
  });
});

import assert from 'node:assert/strict';
import '@tensorflow/tfjs-backend-cpu';
import { type Tensor, tf } from '../tf.ts';

describe('dropout with a seed', () => {
  it('samples a new mask in each step', async () => {
    await tf.setBackend('cpu');
    const layer = tf.layers.dropout({ rate: 0.5, seed: 3 });
    const [first, second] = [0, 1].map(() =>
      (layer.apply(tf.ones([1, 100]), { training: true }) as Tensor).dataSync().join(),
    );
    assert.notEqual(first, second);
  });
});

describe('layer settings validation', () => {
  it('rejects unknown or invalid settings and suggests alternatives', () => {
    const misspelled = { units: 2, use_bias: false };
    assert.throws(
      () => tf.layers.dense(misspelled),
      /^TypeError: dense has no setting use_bias; did you mean useBias\?$/,
    );
    const grouped = { filters: 4, kernelSize: 3, groups: 2 };
    assert.throws(() => tf.layers.conv2d(grouped), /conv2d has no setting groups; it has kernelSize, strides, /);
    assert.throws(() => tf.layers.dropout({ rate: 50 }), /dropout: rate must be at least 0 and below 1, not 50/);
    assert.throws(
      () => tf.layers.dense({ units: 2, activation: 'silu' as never }),
      /dense: unknown activation silu; expected one of .*swish/,
    );
    const unknown: object = { axis: 1 };
    assert.throws(() => tf.layers.add(unknown), /add has no setting axis; it has none of its own/);
  });

  it('accepts common and conditionally used settings', () => {
    tf.layers.dense({ units: 2, name: 'last', inputShape: [3], dtype: 'float32' });
    tf.layers.dense({ units: 2, dtype: 'float32' });
    tf.layers.lstm({ units: 2, inputLength: 3, implementation: 1 });
  });
});

describe('wrapper layers', () => {
  it('honour trainable: false', () => {
    const frozen = { inputShape: [3, 4], trainable: false };
    const both = [
      tf.layers.bidirectional({ ...frozen, layer: tf.layers.lstm({ units: 2 }), mergeMode: 'concat' }),
      tf.layers.timeDistributed({ ...frozen, layer: tf.layers.dense({ units: 2 }) }),
    ];
    for (const layer of both) assert.deepEqual(tf.sequential({ layers: [layer] }).trainableWeights, []);
  });
});

describe('merge layers with masks', () => {
  before(() => {
    tf.env().set('PROD', true); // silence warnings
    return tf.setBackend('cpu');
  });

  it('combine masks with logical AND', () => {
    const x = tf.zeros([1, 4, 2]);
    const masks = [[1, 1, 0, 0], [1, 0, 1, 0], undefined].map((mask) =>
      mask === undefined ? null : tf.tensor([mask], [1, 4], 'bool'),
    );
    for (const layer of [tf.layers.add(), tf.layers.multiply(), tf.layers.average()]) {
      const mask = layer.computeMask([x, x, x], masks as Tensor[]);
      assert.deepEqual(mask.arraySync(), [[1, 0, 0, 0]]);
      assert.equal(layer.computeMask([x, x], [null, null] as never), null);
    }
  });

  it('let a downstream recurrent layer ignore padding', () => {
    const modelOf = (length: number) => {
      const words = tf.input({ shape: [length] });
      const [masked, plain] = [true, false].map((maskZero, at) => {
        const embeddingsInitializer = tf.initializers.randomUniform({ minval: -1, maxval: 1, seed: at + 1 });
        return tf.layers.embedding({ inputDim: 4, outputDim: 3, maskZero, embeddingsInitializer }).apply(words);
      });
      const [kernelInitializer, recurrentInitializer] = [3, 4].map((seed) => tf.initializers.glorotUniform({ seed }));
      const sum = tf.layers.add().apply([masked, plain] as never);
      const last = tf.layers.lstm({ units: 2, kernelInitializer, recurrentInitializer } as never).apply(sum);
      return tf.model({ inputs: words, outputs: last as typeof words });
    };
    const [long, short] = [
      [3, 1, 2, 0, 0],
      [3, 1, 2],
    ].map((words) => {
      return (modelOf(words.length).predict(tf.tensor([words])) as Tensor).dataSync();
    });
    assert.deepEqual(long, short);
  });
});

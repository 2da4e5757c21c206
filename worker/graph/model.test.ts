import assert from 'node:assert/strict';
import { captureBackend } from '../engine/capture/capture-backend.ts';
import { tf as tfjs } from '../engine/tf.ts';
import type { TrainingProgram } from '../program/define.ts';
import { buildLayers } from './model.ts';

describe('buildLayers', () => {
  before(() => captureBackend());

  const build = (model: TrainingProgram['model']) => {
    const program: TrainingProgram = {
      model,
      loss: 'meanSquaredError',
      optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
      data: () => [],
    };
    return buildLayers({ program, parameters: {}, batchSize: 4, seed: 1 }).then(({ model }) => model);
  };

  it('rejects a layer whose window is larger than its input', async () => {
    await assert.rejects(
      build((tf) =>
        tf.sequential({
          layers: [
            tf.layers.maxPooling1d({ inputShape: [2, 3], poolSize: 3, name: 'pool' }),
            tf.layers.dense({ units: 1 }),
          ],
        }),
      ),
      /pool has an empty output; make its window smaller/,
    );
  });

  it('accepts a nested model, even with a single layer', async () => {
    await build((tf) => {
      const inner = tf.sequential({ layers: [tf.layers.dense({ inputShape: [3], units: 1 })] });
      return tf.sequential({ layers: [tf.layers.dense({ inputShape: [2], units: 3 }), inner] });
    });
  });

  it('rejects stateful layers, including inside a bidirectional layer or a nested model', async () => {
    const batchInputShape = [4, 3, 2];
    await assert.rejects(
      build((tf) =>
        tf.sequential({ layers: [tf.layers.lstm({ batchInputShape, units: 1, stateful: true, name: 'memory' })] }),
      ),
      /memory is stateful/,
    );
    await assert.rejects(
      build((tf) => {
        const layer = tf.layers.simpleRNN({ units: 1, stateful: true });
        const inner = tf.sequential({
          layers: [tf.layers.bidirectional({ batchInputShape, layer, mergeMode: 'sum' })],
        });
        return tf.sequential({ layers: [inner, tf.layers.dense({ units: 1 })] });
      }),
      /is stateful/,
    );
    await build((tf) => tf.sequential({ layers: [tf.layers.lstm({ batchInputShape, units: 1 })] }));
  });

  it('gives advice if model returns no usable LayersModel', async () => {
    const dense = () => tfjs.layers.dense({ inputShape: [1], units: 1 });
    const cases: [() => unknown, RegExp][] = [
      [() => undefined, /add a return statement/],
      [dense, /not layers; return tf.sequential/],
      [() => [dense()], /not layers; return tf.sequential/],
      [() => ({ layers: [dense()] }), /not layers; return tf.sequential/],
      [() => dense().apply(tfjs.input({ shape: [1] })), /return tf.model\(\{ inputs, outputs/],
      [() => ({ model: tfjs.sequential() }), /return the model itself/],
      [() => ({ forward: dense }), /subclass of tf.layers.Layer/],
      [() => tfjs.sequential([dense()] as never), /has no layers; write/],
    ];
    for (const [model, advice] of cases) await assert.rejects(build(model as never), advice);
  });
});

import assert from 'node:assert/strict';
import { digestTensors } from '../checkpoint/digest.ts';
import { allocateState, allTensors, byteChunks, totalBytes, withoutSlots } from '../checkpoint/state-buffer.ts';
import { hostFloat32 } from '../engine/engine.ts';
import { initializeTensor } from '../engine/fill.ts';
import { packedWords, quantizations, quantize } from '../engine/quantized-matrix.ts';
import { tf } from '../engine/tf.ts';
import { initializationOf, quantizedWeight, withLargeWeights } from '../engine/tfjs/large-weights.ts';
import { captureTraining } from '../graph/capture.ts';
import type { TrainingProgram } from '../program/define.ts';
import { plain } from '../step/testing/small-programs.ts';
import { hostBytes, planTraining } from './build.ts';
import { initializeState } from './initial-state.ts';
import { estimatedTarget } from './plan-target.ts';
import { initialState } from './testing/initial-state.ts';

const requestFor = (model: TrainingProgram['model']) => {
  const program: TrainingProgram = {
    ...plain,
    model,
    loss: 'hinge',
    optimizer: () => ({ kind: 'adam', learningRate: 0.1 }),
  };
  return { program, parameters: {}, batchSize: 2, seed: 3, recycling: true };
};
const target = estimatedTarget(hostFloat32);

describe('deferred initialization', function () {
  this.timeout(60_000);

  it('plans a model with 30 GiB of weights without allocating them', async () => {
    const request = requestFor((tf) => {
      const initializers = ['glorotNormal', 'ones', 'orthogonal', tf.initializers.heUniform({ seed: 1 }), 'zeros'];
      const layers = initializers.map((kernelInitializer, at) =>
        tf.layers.dense({ inputShape: [40_000], units: 40_000, kernelInitializer, trainable: at > 0 }),
      );
      return tf.sequential({ layers });
    });
    const residentBytes = process.memoryUsage.rss();
    const planned = await planTraining(request, target);
    const stateBytes = 4 * 40_000 * 40_001 * (1 + 4 * 3);
    assert.equal(totalBytes(allTensors(planned.initializers)), stateBytes);
    assert.ok(hostBytes(planned, 1) > 2 * stateBytes);
    assert.ok(process.memoryUsage.rss() - residentBytes < 2 ** 29);
  });

  it('gives the same values with any number of shards', async () => {
    const key = [5, 6] as const;
    const counted = () => Float32Array.from({ length: 40_001 }, (_, at) => at);
    const initializations = [{ mean: 0, scale: 1, key }, { mean: 0, scale: 1, limit: 2, key }, 0.5, counted];
    const tensors = initializations.map((initialization, at) => ({ name: `${at}`, shape: [40_001], initialization }));
    const expected = initialState({ initializers: { tensors } }).tensors.map(({ data }) => data);
    for (const count of [2, 3, 64]) {
      const shards = Array.from({ length: count }, (_, index) =>
        allocateState({ tensors: tensors.map((tensor) => ({ ...tensor, shard: { index, count } })) }),
      );
      for (const state of shards) await initializeState({ tensors }, state);
      const joined = (at: number) => Float32Array.from(shards.flatMap((state) => [...state.tensors[at]!.data]));
      assert.deepEqual([...tensors.keys()].map(joined), expected);
    }
  });

  for (const format of quantizations)
    it(`quantizes a random matrix to ${format} on the task pool, to the same words with any number of shards`, async () => {
      await tf.setBackend('cpu');
      const shape = [301, 499];
      const placeholder = await withLargeWeights('deferred', async () => {
        const layer = tf.layers.dense({ units: shape[1]!, useBias: false });
        layer.build([null, shape[0]!]);
        return layer.getWeights()[0]!;
      }).then((kernel) => kernel.dataSync<'float32'>());
      const initialization = initializationOf(quantizedWeight(placeholder, { format, shape }));
      assert.notEqual(typeof initialization, 'function', 'a function would run on the calling thread');
      const tensors = [{ name: 'kernel', shape: [packedWords({ format, shape })], initialization }];
      const matrix = initializeTensor(new Float32Array(301 * 499), initializationOf(placeholder));
      const expected = Buffer.from(quantize({ format, shape }, matrix).buffer);
      for (const count of [1, 2, 7, 64]) {
        const shards = Array.from({ length: count }, (_, index) =>
          allocateState({ tensors: [{ ...tensors[0]!, shard: { index, count } }] }),
        );
        for (const state of shards) await initializeState({ tensors }, state);
        assert.ok(Buffer.concat(shards.flatMap((state) => byteChunks(state.tensors[0]!.data))).equals(expected));
      }
    });

  it('gives the values of immediate initialization, also on threads and if the program reads a weight', async () => {
    const request = requestFor((tf) => {
      const model = tf.sequential({
        layers: [
          tf.layers.dense({ inputShape: [512], units: 256, kernelInitializer: tf.initializers.heUniform({ seed: 1 }) }),
          tf.layers.dense({ units: 512 }),
          tf.layers.dense({ units: 3000 }),
        ],
      });
      model.layers[1]!.setWeights(model.layers[1]!.getWeights().map((weight) => weight.mul(2)));
      return model;
    });
    const { initializers } = await planTraining(request, target);
    const state = allocateState(initializers);
    // The remains of a corrupt checkpoint.
    for (const { data } of state.tensors) data.fill(Number.NaN, -1);
    await initializeState(initializers, state);
    assert.deepEqual(
      withoutSlots(state.tensors).map(({ data }) => data),
      (await captureTraining(request)).initial,
    );
    assert.deepEqual(await digestTensors(state.tensors), await digestTensors(initialState({ initializers }).tensors));
  });
});

import assert from 'node:assert/strict';
import { buildTraining } from '../compile/build.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import type { Batch, TrainingProgram } from '../program/define.ts';
import { trainSingleRank } from './testing/train-single-rank.ts';

/** The last token is `id`. */
const batchWith = (id: number): Batch => ({ x: Int32Array.of(0, 1, 2, id), y: new Float32Array(2) });

const programOf = (training: number, validation: number, dtype: 'int32' | 'float32'): TrainingProgram => ({
  model: (tf) => {
    const inputs = tf.input({ shape: [2], dtype });
    const embedded = tf.layers.embedding({ inputDim: 5, outputDim: 3 }).apply(inputs);
    const outputs = tf.layers.dense({ units: 1 }).apply(tf.layers.flatten().apply(embedded));
    return tf.model({ inputs, outputs: outputs as typeof inputs });
  },
  loss: 'meanSquaredError',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
  data: () => [batchWith(training)],
  validation: { data: () => [batchWith(validation)] },
});

for (const name of ['wasm', 'xla'] as const) {
  describe(`token ids on the ${name} engine${name === 'xla' ? ' @native' : ''}`, () => {
    it('must be rows of their embedding, in training and in validation', async () => {
      const engine = await openTestEngine(name);
      const train = async (program: TrainingProgram) => {
        const request = { program, parameters: {}, batchSize: 2, seed: 1, recycling: true, singleRank: true, engine };
        return await trainSingleRank(await buildTraining(request), { steps: 1 });
      };
      const errorFor = (id: number) => ({
        code: 'badBatch',
        message: new RegExp(`has the index ${id}, but .* 0 … 4; .*inputDim`),
      });
      try {
        await train(programOf(4, 4, 'int32'));
        await assert.rejects(train(programOf(5, 4, 'int32')), errorFor(5));
        await assert.rejects(train(programOf(4, -1, 'float32')), errorFor(-1));
      } finally {
        engine.dispose();
      }
    });
  });
}

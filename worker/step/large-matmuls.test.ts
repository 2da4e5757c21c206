import assert from 'node:assert/strict';
import { buildTraining } from '../compile/build.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import { fromConfig } from '../models/hugging-face/build-model.ts';
import type { TrainingProgram } from '../program/define.ts';
import { trainSingleRank } from './testing/train-single-rank.ts';

describe('A model with large matmuls @native', function () {
  this.timeout(300_000);

  // XLA's CPU backend chooses other libraries for these sizes than for those of the other tests.
  it('sees its updated weights on XLA, as on WASM', async () => {
    const sizes = { vocab_size: 64, hidden_size: 576, intermediate_size: 1536, num_attention_heads: 9 };
    const { build } = fromConfig({ model_type: 'llama', num_hidden_layers: 1, ...sizes });
    const x = Int32Array.from({ length: 64 }, (_, at) => (7 * at) % 61);
    const data = () => ({ numSamples: 2, x, y: x.map((id) => (3 * id) % 64) });
    const program: TrainingProgram = {
      model: (tf) => build(tf, { sequenceLength: 32 }),
      loss: 'sparseSoftmaxCrossEntropy',
      optimizer: () => ({ kind: 'adamw', learningRate: 5e-5 }),
      data,
      validation: { data, onStart: true, everySteps: 1 },
    };
    const lossesOn = async (name: 'wasm' | 'xla') => {
      const engine = await openTestEngine(name);
      const training = await buildTraining({ program, parameters: {}, batchSize: 2, seed: 0, recycling: true, engine });
      return (await trainSingleRank(training, { steps: 3 })).measured.map(({ metrics }) => metrics['loss']!);
    };
    const [expected, actual] = [await lossesOn('wasm'), await lossesOn('xla')];
    assert.equal(expected.length, 4);
    const isClose = expected.every((loss, at) => Math.abs(actual[at]! - loss) < 0.01 * loss);
    assert.ok(isClose, `${actual.join()} on XLA, ${expected.join()} on WASM`);
  });
});

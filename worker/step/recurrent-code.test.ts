import assert from 'node:assert/strict';
import { buildTraining } from '../compile/build.ts';
import { openEngine } from '../engine/open.ts';
import type { TrainingProgram } from '../program/define.ts';

describe('An LSTM on XLA @native', () => {
  async function compiledBytes(timeSteps: number): Promise<number> {
    const lstm = { inputShape: [timeSteps, 2], units: 4, recurrentInitializer: 'glorotUniform' };
    const program: TrainingProgram = {
      model: (tf) => tf.sequential({ layers: [tf.layers.lstm(lstm)] }),
      loss: 'meanSquaredError',
      optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
      data: () => ({ numSamples: 2, x: new Float32Array(4 * timeSteps), y: new Float32Array(8) }),
    };
    let bytes = 0;
    const store = {
      get: async () => undefined,
      put: async (_key: string, code: Uint8Array) => void (bytes += code.length),
    };
    const engine = await openEngine('xla');
    await buildTraining({
      program,
      parameters: {},
      batchSize: 2,
      seed: 0,
      recycling: true,
      engine,
      compilation: { store },
    });
    return bytes;
  }

  it('compiles to code that grows no faster than its length', async () => {
    const [short, long] = [await compiledBytes(8), await compiledBytes(24)];
    assert.ok(short > 0 && long < 3 * short, `${short} bytes for 8 time steps, and ${long} for 24`);
  });
});

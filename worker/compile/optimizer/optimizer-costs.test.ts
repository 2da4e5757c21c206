import assert from 'node:assert/strict';
import mnist from '../../builtin/mnist.ts';
import type { OptimizerOptions, TrainingProgram } from '../../program/define.ts';
import { planTraining } from '../build.ts';
import { outputBytes } from '../plan-target.ts';

describe('optimizerCosts', () => {
  const costsOf = async (settings: Partial<OptimizerOptions>, singleRank: boolean) => {
    const optimizer = () => ({ kind: 'sgd', learningRate: 0.1, ...settings }) as OptimizerOptions;
    const program = { ...mnist, optimizer } as TrainingProgram;
    const bucketSizes = { bucketBytes: 4096, maxBytes: 8192 };
    const request = { program, parameters: { learningRate: 0.1 }, batchSize: 4, seed: 1, recycling: true, singleRank };
    return (await planTraining({ ...request, bucketSizes }, { bytesOf: outputBytes })).optimizerCosts;
  };

  it('is empty for options without overhead', async () => {
    assert.deepEqual(await costsOf({ clip: { value: 1 }, weightDecay: 0.1 }, false), []);
    assert.deepEqual(await costsOf({ clip: { norm: 1 } }, true), []);
  });

  it('reports delayed updates and extra memory', async () => {
    const [waits] = await costsOf({ clip: { globalNorm: 1 } }, false);
    assert.match(waits!, /^clip\.globalNorm: no weight is updated until all gradients are reduced, so .*last of them$/);
    const [keeps] = await costsOf({ clip: { globalNorm: 1 } }, true);
    assert.match(keeps!, /all gradients are kept until the end of a step: [\d.]+ KiB more at the peak$/);
    const [divided] = await costsOf({ clip: { norm: 1 } }, false);
    assert.match(divided!, /^clip\.norm: .*dense1\/kernel.* can be updated only after all its parts are reduced$/);
  });
});

import assert from 'node:assert/strict';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import { fromConfig } from '../models/hugging-face/build-model.ts';
import { defineTraining } from '../program/define.ts';
import { peakBytes } from './budget/peak.ts';
import { planTraining } from './build.ts';
import { estimatedTarget, targetOf } from './plan-target.ts';
import { chooseRowPacking } from './row-packing.ts';

describe('the choice of packed passes', () => {
  const job = { rows: 16, worldSize: 1, device: 'cpu' } as const;
  const uneven = { lengths: [10, 20, 30, 40, 50, 60, 80, 120, 200, 500], sequenceLength: 512 };

  it('leaves rows of similar length, and single rows, padded', () => {
    assert.equal(chooseRowPacking({ lengths: [70, 100, 128], sequenceLength: 128 }, job), undefined);
    assert.equal(chooseRowPacking(uneven, { ...job, rows: 1 }), undefined);
  });

  it('takes just the samples that the rows fill, if that number never varies', () => {
    const { shape, passes } = chooseRowPacking({ lengths: [128], sequenceLength: 512 }, job)!;
    assert.deepEqual([shape, passes.toFixed(6)], [{ samples: 4, length: 512 }, '1.000000']);
  });

  it('gives short rows of similar length longer samples on a CPU', () => {
    const short = { lengths: [20], sequenceLength: 32 };
    assert.deepEqual(chooseRowPacking(short, { ...job, rows: 8 })?.shape, { samples: 2, length: 80 });
    assert.equal(chooseRowPacking(short, { ...job, rows: 8, device: 'gpu' }), undefined);
  });

  it('prefers small passes on a CPU, and one large pass on a GPU, with more room for more ranks', () => {
    const choose = (changes: object) => chooseRowPacking(uneven, { ...job, rows: 64, ...changes })!;
    const [cpu, gpu, gpus] = [choose({}), choose({ device: 'gpu' }), choose({ device: 'gpu', worldSize: 32 })];
    assert.ok(
      cpu.shape.samples < gpu.shape.samples && gpu.shape.samples < gpus.shape.samples,
      JSON.stringify([cpu, gpu, gpus]),
    );
    assert.ok(cpu.passes > 2 && gpu.passes < 1.3 && gpus.passes < 1.3, JSON.stringify([cpu, gpu, gpus]));
  });
});

describe('the memory of packed passes', function () {
  this.timeout(120_000);
  const config = {
    model_type: 'bert',
    hidden_size: 32,
    intermediate_size: 32,
    num_hidden_layers: 1,
    num_attention_heads: 2,
  };
  const program = defineTraining({
    model: (tf) => fromConfig(config).build(tf, { sequenceLength: 64, labels: ['a', 'b'], attentionDropout: 0 }),
    loss: 'sparseSoftmaxCrossEntropy',
    optimizer: () => ({ kind: 'adamw', learningRate: 1e-5, clip: { globalNorm: 1 } }),
    data: () => [],
  });
  const job = { program, parameters: {}, batchSize: 4, seed: 0, recycling: true, singleRank: true };
  const example = { x: {}, y: new Int32Array(4), rowLengths: { lengths: [8], sequenceLength: 64 } };
  const plan = (changes: object) =>
    planTraining({ ...job, ...changes }, estimatedTarget({ device: 'cpu', precision: 'float32' }, true));

  it('never keeps a job from fitting a budget that its padded rows fit', async () => {
    const budgetBytes = peakBytes(await plan({}));
    assert.ok(peakBytes(await plan({ example })) > budgetBytes);
    assert.equal((await plan({ example, budgetBytes })).rowPacking, undefined);
  });

  it('has no copy of the accumulators on XLA @native', async () => {
    const engine = await openTestEngine('xla');
    const planned = await planTraining({ ...job, example }, targetOf(engine));
    engine.dispose();
    // The word embedding has nearly all weights. Adam has two more such tables, and the accumulator is the fourth.
    const tables = peakBytes(planned) / (30_522 * config.hidden_size * 4);
    assert.ok(planned.rowPacking !== undefined && tables < 4.5, `${tables} tables`);
  });

  it('has no accumulators if the job only evaluates', async () => {
    const { rowPacking, graph } = await plan({ example, onlyEvaluates: true });
    assert.equal(rowPacking?.shape.samples, 1);
    assert.ok(graph.variables.every(({ kind }) => kind === 'trained'));
  });
});

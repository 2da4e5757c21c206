import assert from 'node:assert/strict';
import { chooseRowPacking } from './row-packing.ts';

describe('the choice of packed passes', () => {
  const job = { rows: 16, worldSize: 1, device: 'cpu' } as const;
  const uneven = { lengths: [10, 20, 30, 40, 50, 60, 80, 120, 200, 500], sequenceLength: 512 };

  it('leaves rows of similar length, and single rows, padded', () => {
    assert.equal(chooseRowPacking({ lengths: [70, 100, 128], sequenceLength: 128 }, job), undefined);
    assert.equal(chooseRowPacking(uneven, { ...job, rows: 1 }), undefined);
  });

  it('takes just the samples that the rows fill, if that number never varies', () => {
    const { samples, passes } = chooseRowPacking({ lengths: [128], sequenceLength: 512 }, job)!;
    assert.deepEqual([samples, passes.toFixed(6)], [4, '1.000000']);
  });

  it('prefers small passes on a CPU, and one large pass on a GPU, with more room for more ranks', () => {
    const choose = (changes: object) => chooseRowPacking(uneven, { ...job, rows: 64, ...changes })!;
    const [cpu, gpu, gpus] = [choose({}), choose({ device: 'gpu' }), choose({ device: 'gpu', worldSize: 32 })];
    assert.ok(cpu.samples < gpu.samples && gpu.samples < gpus.samples, JSON.stringify([cpu, gpu, gpus]));
    assert.ok(cpu.passes > 2 && gpu.passes < 1.3 && gpus.passes < 1.3, JSON.stringify([cpu, gpu, gpus]));
  });
});

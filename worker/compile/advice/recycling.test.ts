import assert from 'node:assert/strict';
import { openEngine } from '../../engine/open.ts';
import { loadBuiltin } from '../../program/load.ts';
import { parseParameters } from '../../program/parameters.ts';
import { peakBytes } from '../budget/peak.ts';
import { type BuildRequest, planTraining } from '../build.ts';
import { estimatedTarget, type PlanTarget, targetOf } from '../plan-target.ts';

describe('the comparison with and without memory recycling', function () {
  this.timeout(60_000);

  /** Plans a GPT-2 that is deep enough for the estimator to extrapolate. */
  async function plan(request: Partial<BuildRequest>, target: PlanTarget) {
    const program = await loadBuiltin('gpt2');
    const sizes = { layers: 7, hiddenSize: 16, heads: 2, vocabularySize: 256, sequenceLength: 16 };
    const job = { program, parameters: parseParameters(program, sizes), batchSize: 4, seed: 1, recycling: true };
    return await planTraining({ ...job, ranks: { worldSize: 2 }, comparesRecycling: true, ...request }, target);
  }
  const xla = estimatedTarget({ device: 'cpu', precision: 'float32' }, true);

  it('gives the exact peaks of both settings on WASM, whichever the job has', async () => {
    const wasm = targetOf(await openEngine('wasm'));
    const recycled = await plan({ microBatchSize: 2 }, wasm);
    const kept = await plan({ microBatchSize: 2, recycling: false }, wasm);
    const peaks = { withRecyclingBytes: peakBytes(recycled), withoutRecyclingBytes: peakBytes(kept) };
    assert.ok(peaks.withRecyclingBytes < peaks.withoutRecyclingBytes);
    assert.deepEqual([recycled.recyclingComparison, kept.recyclingComparison], [peaks, peaks]);
  });

  it('does not credit recycling with what a budget saves', async () => {
    const job = { microBatchSize: 4, sharding: 'None' } as const;
    const unlimited = await plan(job, xla);
    const limited = await plan({ ...job, budgetBytes: 0.8 * peakBytes(unlimited) }, xla);
    assert.notDeepEqual(limited.strategy, unlimited.strategy);
    assert.deepEqual(limited.recyclingComparison, unlimited.recyclingComparison);
  });

  it('says why recycling saves nothing if XLA compiles one segment', async () => {
    const isOneSegment = async (forwardSegments: number) =>
      (await plan({ sharding: 'None', fixed: { forwardSegments } }, xla)).recyclingComparison?.isOneSegment;
    assert.deepEqual([await isOneSegment(1), await isOneSegment(4)], [true, undefined]);
  });

  it('is left out if the weights of the forward pass are sharded', async () => {
    assert.notEqual((await plan({ sharding: 'Optimizer' }, xla)).recyclingComparison, undefined);
    assert.equal((await plan({ sharding: 'Full' }, xla)).recyclingComparison, undefined);
  });
});

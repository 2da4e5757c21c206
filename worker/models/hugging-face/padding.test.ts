import assert from 'node:assert/strict';
import { estimatedTarget } from '../../compile/plan-target.ts';
import { Planner } from '../../compile/planner.ts';
import { plainStrategy } from '../../compile/strategy.ts';
import { openEngine } from '../../engine/open.ts';
import { captureTraining } from '../../graph/capture.ts';
import { runGraph } from '../../graph/testing/run-graph.ts';
import { cases, fixture, programOf, relativeError } from './testing/fine-tune.ts';

describe('a padded batch of a language model @integration', () => {
  it('is accepted for an encoder with an attention mask', async () => {
    const { program } = await programOf({ ...cases['bert']!, model: fixture('bert') });
    await captureTraining({ program, parameters: {}, seed: 0, batchSize: 2, paddingSamples: 1 });
  });

  it('has the loss and the gradients of its real sample, also with a load-balancing loss', async () => {
    const given = cases['qwen3_moe-balanced']!;
    const { program, inputs, y } = await programOf({ ...given, model: fixture(given.model) });
    const engine = await openEngine('wasm');
    const run = async (batchSize: number, paddingSamples: number) => {
      const { graph, countGraph, initial } = await captureTraining({
        program,
        parameters: {},
        seed: 0,
        batchSize,
        paddingSamples,
      });
      const tokens = (batchSize * y.length) / 2;
      const batch = {
        x: inputs['x']!.subarray(0, tokens),
        y: y.subarray(0, tokens),
        sampleMask: Float32Array.of(1, 0),
      };
      const [counts] = runGraph(engine, countGraph!, { variables: [], feeds: batch }).outputs;
      const scales = Array.from(counts!, (count, term) => [`lossScale${term}`, Float32Array.of(1 / count)]);
      assert.equal(scales.length, 2);
      const variables = initial.map((data) => data.map((_, at) => 0.3 * Math.sin(at)));
      return runGraph(engine, graph, { variables, feeds: { ...batch, ...Object.fromEntries(scales) } });
    };
    const padded = await run(2, 1);
    const alone = await run(1, 0);
    assert.ok(Math.abs(padded.loss! - alone.loss!) < 1e-5);
    for (const [at, gradient] of alone.localGradients.entries())
      assert.ok(
        relativeError(padded.localGradients[at] as Float32Array, gradient as Float32Array) < 1e-3,
        `weight ${at}`,
      );
  });
});

describe('the micro-batches of a Hugging Face model', function () {
  this.timeout(600_000);
  const target = estimatedTarget({ device: 'gpu', precision: 'bfloat16' });
  const quick = new Set(['qwen3_moe-balanced', 'bert-classifier']);

  for (const [name, given] of Object.entries(cases).filter(
    ([, { model }]) => !/^(resnet|smollm3|mixtral)/.test(model),
  )) {
    it(`can have any size, down to one sample: ${name} ${quick.has(name) ? '@integration' : '@long'}`, async () => {
      const { program } = await programOf({ ...given, model: fixture(given.model) });
      const planner = await Planner.trace({ program, parameters: {}, seed: 0, batchSize: 7, recycling: true }, target);
      const [space] = planner.search.spaces;
      assert.deepEqual(space!.microBatches, [1, 2, 4, 7], planner.traces.training.splitObstacle);
      for (const microBatches of space!.microBatches)
        assert.ok(await planner.builder.traceOf({ ...plainStrategy, microBatches }), `${microBatches} micro-batches`);
    });
  }
});

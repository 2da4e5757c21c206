import assert from 'node:assert/strict';
import { computationOf } from '../engine/engine.ts';
import { gpuModelOf } from '../engine/gpu-models.ts';
import { lowerComputation } from '../engine/xla/lowering/lower.ts';
import { type BuildOptions, fromConfig } from '../models/hugging-face/build-model.ts';
import type { TrainingProgram } from '../program/define.ts';
import { updateSeconds } from './budget/estimate.ts';
import { estimatedTarget } from './plan-target.ts';
import { Planner } from './planner.ts';
import { plainStrategy, type Strategy } from './strategy.ts';
import { timeOfUpdate } from './update-operations.ts';

const target = estimatedTarget({ device: 'gpu', precision: 'bfloat16' }, true, gpuModelOf('NVIDIA H100'));

function trace(config: object, options: BuildOptions = {}): Promise<Planner> {
  const program: TrainingProgram = {
    model: (tf) => fromConfig({ model_type: 'llama', ...config }).build(tf, { sequenceLength: 2048, ...options }),
    loss: 'sparseSoftmaxCrossEntropy',
    optimizer: () => ({ kind: 'adamw', learningRate: 1e-5, clip: { globalNorm: 1 } }),
    data: () => [],
    validation: { data: () => [] },
  };
  const ranks = { worldSize: 16, ranksPerPod: 8 };
  return Planner.trace({ program, parameters: {}, batchSize: 2, seed: 0, recycling: true, ranks }, target);
}

describe('the estimate of a deep model @integration', function () {
  this.timeout(120_000);

  const models = {
    'a Llama': [{ num_hidden_layers: 22 }, {}],
    'a Gemma with LoRA, whose layers come in periods': [
      { model_type: 'gemma3_text', num_hidden_layers: 21, sliding_window: 512, sliding_window_pattern: 2 },
      { lora: { rank: 8 } },
    ],
    'a Nemotron-H, whose last layers leave the period @long': [
      { model_type: 'nemotron_h', hybrid_override_pattern: `${'M*E'.repeat(10)}M-`, hidden_size: 2688 },
      {},
    ],
  } as const;
  for (const [name, [config, options]] of Object.entries(models)) {
    it(`is that of the whole plan, for ${name}`, async () => {
      const { estimator, builder, machine, traces } = await trace(config, options);
      assert.ok(traces.training.graph.repeats);
      const plain = { ...plainStrategy, forwardSegments: 21 };
      const strategies: Strategy[] = [
        { ...plain, sharding: 'None' },
        { ...plain, sharding: 'Optimizer', recomputation: 3, forwardSegments: 42, microBatches: 2 },
        { ...plain, sharding: 'Hybrid', recomputation: 2.5, regathered: 0.5 },
        { ...plain, sharding: 'Full', recomputation: 7, forwardSegments: 11, lossChunks: 4, regathered: 1 },
      ];
      for (const strategy of strategies) {
        const estimate = (await estimator.estimate(strategy))!;
        const { peakBytes, plan, update } = await builder.compile(strategy);
        const ratios = [
          estimate.deviceBytes / peakBytes,
          estimate.residentBytes / plan.baseBytes,
          updateSeconds(estimate) / updateSeconds(timeOfUpdate([{ weight: 1, update }], machine)),
        ];
        assert.ok(
          ratios.every((ratio) => Math.abs(ratio - 1) < 0.04),
          `${JSON.stringify(strategy)}: ${ratios.join()}`,
        );
      }
    });
  }

  const periods = {
    granite: 1,
    glm4: 1,
    glm4_moe_lite: 1,
    qwen3_next: 4,
    muse_glimmer_text: 4,
    gemma4_unified_text: 6,
  };
  for (const [type, period] of Object.entries(periods))
    it(`folds the repeating layers of ${type} @long`, async () => {
      const layers = Math.max(20, 5 * period);
      const { traces } = await trace({ model_type: type, num_hidden_layers: layers }, { sequenceLength: 64 });
      // The first and the last layers may differ from the others.
      const { count = 0 } = traces.training.graph.repeats ?? {};
      assert.ok(count >= layers / period - 2, `${count} periods`);
    });

  it('builds as many nodes, and leads to as many different segments, at any depth', async () => {
    const workAt = async (layers: number) => {
      const { estimator, builder, search } = await trace({ num_hidden_layers: layers });
      const { strategy } = await search.choose(Infinity);
      const { graph } = await builder.compile(strategy);
      const withoutOrigins = (key: string, value: unknown) => (key === 'origin' ? undefined : value);
      const passes = graph.nodes.filter(({ role }) => role === 'forward' || role === 'backward');
      return {
        operations: (await estimator.updates(strategy)).map(({ update }) => update.operations.length),
        segments: new Set(passes.map((node) => JSON.stringify(computationOf(node), withoutOrigins))).size,
      };
    };
    assert.deepEqual(await workAt(48), await workAt(16));
  });

  it('gives the first layer the executables of the others', async () => {
    const { builder } = await trace({ num_hidden_layers: 16 });
    const strategy = { ...plainStrategy, recomputation: 3, forwardSegments: 16 };
    const { graph } = await builder.compile({ ...strategy, sharding: 'Optimizer' });
    const device = { platform: 'cuda', precision: 'bfloat16', computeCapability: 9 } as const;
    for (const role of ['forward', 'backward']) {
      const passes = graph.nodes.filter((node) => node.role === role);
      const modules = Map.groupBy(passes, (node) => lowerComputation(computationOf(node), device).text);
      assert.equal(Math.max(...modules.values().map(({ length }) => length)), 16, role);
    }
  });
});

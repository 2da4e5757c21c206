import assert from 'node:assert/strict';
import type { ShardingKind } from '@hayate/crds/memory.ts';
import type { Ranks } from '../engine/device-memory.ts';
import { gpuModelOf } from '../engine/gpu-models.ts';
import { openEngine } from '../engine/open.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import type { Tensor } from '../engine/tf.ts';
import { type BuildOptions, fromConfig } from '../models/hugging-face/build-model.ts';
import type { TrainingProgram } from '../program/define.ts';
import { peakBytes } from './budget/peak.ts';
import { type BuildRequest, hostBytes, hostMemoryProblem, planTraining } from './build.ts';
import {
  estimatedTarget,
  memoryOptionsOf,
  type PlanTarget,
  type PoolNeeds,
  type PoolSizes,
  targetOf,
} from './plan-target.ts';
import { Planner } from './planner.ts';

const gpu = estimatedTarget({ device: 'gpu', precision: 'float32' });
const [worldSize, layers, units] = [4, 8, 256];
const weightBytes = 4 * layers * units ** 2;

/** Its activations are negligible, so only sharding saves memory. */
const program: TrainingProgram = {
  model: (tf) =>
    tf.sequential({
      layers: Array.from({ length: layers }, () => tf.layers.dense({ inputShape: [units], units, useBias: false })),
    }),
  loss: 'meanSquaredError',
  optimizer: () => ({ kind: 'adamw', learningRate: 0.01 }),
  data: () => ({ numSamples: 1, x: new Float32Array(units), y: new Float32Array(units) }),
};

function plan(options: Partial<BuildRequest>, target: PlanTarget = gpu, trained = program) {
  const ranks = { worldSize } as const;
  const request = { program: trained, parameters: {}, batchSize: 1, seed: 1, recycling: true, ranks };
  return planTraining({ ...request, ...options }, target);
}

/** Calls `onCompile` each time that a plan is compiled for `target`. */
function watched(target: PlanTarget, onCompile: () => void): PlanTarget {
  const compiler = target.compiler!;
  const compile: typeof compiler.compile = (...request) => {
    onCompile();
    return compiler.compile(...request);
  };
  return { ...target, compiler: { ...compiler, compile } };
}

describe('Planner', function () {
  this.timeout(60_000);

  /** The peak of a sharding in its smallest form. */
  const smallestBytes = async (options: Partial<BuildRequest>) =>
    peakBytes(await plan({ fixed: { forwardSegments: layers, regathered: 1 }, ...options }));

  it('shards as little as the budget requires, unless that is forbidden', async () => {
    const chosen = async (budgetBytes: number) => (await plan({ budgetBytes })).sharding.kind;
    assert.equal(await chosen(peakBytes(await plan({}))), 'None');
    const budgetBytes = await smallestBytes({ sharding: 'Optimizer' });
    assert.equal(await chosen(budgetBytes), 'Optimizer');
    assert.equal(await chosen(await smallestBytes({ sharding: 'Full' })), 'Full');
    await assert.rejects(plan({ budgetBytes, sharding: 'None' }), /no plan fits .* raise memory\.budget/);
  });

  it('holds a share of the weights, their gradients and the optimizer state, and buffers for a few layers', async () => {
    const { plan: planned } = await plan({ sharding: 'Full', fixed: { forwardSegments: layers, regathered: 1 } });
    const bufferBytes = planned.baseBytes - (4 * weightBytes) / worldSize;
    assert.ok(bufferBytes > 0 && bufferBytes < (3.01 * weightBytes) / layers, `${bufferBytes} bytes of buffers`);
  });

  it('names the number of ranks that would meet the budget', async () => {
    const on = (size: number) => ({ ranks: { worldSize: size } }) as const;
    const budgetBytes = await smallestBytes({ sharding: 'Full', ...on(16) });
    await assert.rejects(
      plan({ budgetBytes }),
      /smallest feasible budget is .* shard over 16 ranks with workers.replicas: 16 and training.globalBatchSize: 16/,
    );
    await assert.rejects(plan({ budgetBytes, ...on(15) }), /no plan fits/);
    assert.ok(peakBytes(await plan({ budgetBytes, ...on(16) })) <= budgetBytes);
  });

  it('advises no more ranks than 256, or than twice those of the job', async () => {
    const on = (size: number) => ({ ranks: { worldSize: size } }) as const;
    const advisedRanks = async (needed: number, worldSize: number) => {
      const budgetBytes = await smallestBytes({ sharding: 'Full', ...on(needed) });
      const refusal = await plan({ budgetBytes, ...on(worldSize) }).then(() => 'fits', String);
      assert.match(refusal, /no plan fits .* raise memory\.budget/);
      return /shard over (\d+) ranks/.exec(refusal)?.[1];
    };
    assert.equal(await advisedRanks(2048, 4), undefined);
    assert.equal(await advisedRanks(512, 4), undefined);
    assert.equal(await advisedRanks(256, 4), '256');
    assert.equal(await advisedRanks(512, 256), '512');
  });

  it('needs less memory with every sharding than without, also without a budget @slow', async () => {
    const cpu = (precision: 'float32' | 'bfloat16') => estimatedTarget({ device: 'cpu', precision }, true);
    const model: TrainingProgram['model'] = (tf) =>
      tf.sequential({ layers: Array.from({ length: 24 }, () => tf.layers.dense({ inputShape: [units], units })) });
    for (const ranks of [{ worldSize: 2 }, { worldSize: 2, ranksPerPod: 2 }, { worldSize: 4, ranksPerPod: 2 }]) {
      for (const [precision, batchSize, gradientType] of [
        ['float32', 1, 'f32'],
        ['bfloat16', 1, 'f32'],
        ['bfloat16', 4, 'bf16'],
      ] as const) {
        const optimizer = () => ({ ...program.optimizer({}), clip: { globalNorm: 1 } });
        const bytesOf = async (sharding: ShardingKind) =>
          peakBytes(
            await plan({ ranks, sharding, gradientType, batchSize, microBatchSize: 1 }, cpu(precision), {
              ...program,
              model,
              optimizer,
            }),
          );
        const unsharded = await bytesOf('None');
        for (const sharding of ['Optimizer', 'Hybrid', 'Full'] as const) {
          const ratio = (await bytesOf(sharding)) / unsharded;
          assert.ok(
            ratio < 1,
            `${JSON.stringify({ ranks, sharding, precision, batchSize })} takes ${ratio} times as much`,
          );
        }
      }
    }
  });

  it('does not choose sharding for a model without a matrix that can be sharded', async () => {
    const model: TrainingProgram['model'] = (tf) =>
      tf.sequential({ layers: [tf.layers.dense({ inputShape: [units], units, kernelConstraint: 'maxNorm' })] });
    const { search } = await Planner.trace(
      { program: { ...program, model }, parameters: {}, batchSize: 1, seed: 1, recycling: true, ranks: { worldSize } },
      gpu,
    );
    assert.equal((await search.smallest(false)).strategy.sharding, 'None');
  });

  it('plans Hybrid like Optimizer for pods of one rank', async () => {
    const [hybrid, optimizer] = [await plan({ sharding: 'Hybrid' }), await plan({ sharding: 'Optimizer' })];
    assert.deepEqual([hybrid.plan, hybrid.buckets], [optimizer.plan, optimizer.buckets]);
  });

  it('never shards without XLA, and refuses a request to', async () => {
    const eager = targetOf(await openEngine('wasm'));
    const budgetBytes = peakBytes(await plan({}, eager)) - weightBytes;
    await assert.rejects(plan({ budgetBytes }, eager), /no plan fits/);
    await assert.rejects(plan({ sharding: 'Optimizer' }, eager), {
      name: 'ConfigurationError',
      message: /^memory\.sharding: Optimizer needs the XLA engine; run `hayate install cpu`/,
    });
  });

  it('does not suggest a budget that exceeds the GPU', async () => {
    await assert.rejects(
      plan({ budgetBytes: 2 ** 20 }, { ...gpu, memory: { totalBytes: 2 ** 36, limitBytes: 2 ** 21 } }),
      /; a rank can allocate at most 2\.00 MiB, so raise HAYATE_GPU_MEMORY_LIMIT_MIB/,
    );
    await assert.rejects(
      plan({ budgetBytes: 2 ** 20 }, { ...gpu, memory: { totalBytes: 2 ** 21 } }),
      /; a rank can allocate at most 1\.79 MiB, so use a larger GPU/,
    );
  });

  it('refuses a budget far below the estimate without compiling', async () => {
    const target = watched(gpu, () => assert.fail('it compiles'));
    await assert.rejects(plan({ budgetBytes: 2 ** 20 }, target), /smallest feasible budget is an estimated/);
  });

  it('names the settings of communication that have no effect', async () => {
    const ignoredOf = async (...job: Parameters<typeof plan>) => (await plan(...job)).ignoredSettings.join();
    assert.equal(await ignoredOf({ quantizedBits: 4 }), '');
    assert.match(await ignoredOf({ algorithm: 'TwoShot' }), /^communication\.algorithm has no effect on GPUs/);
    assert.match(await ignoredOf({ quantizedBits: 4, gradientType: 'bf16' }), /^communication\.gradientPrecision/);
    const model: TrainingProgram['model'] = (tf) =>
      tf.sequential({ layers: [tf.layers.dense({ inputShape: [units], units, kernelConstraint: 'maxNorm' })] });
    assert.match(await ignoredOf({ quantizedBits: 4 }, gpu, { ...program, model }), /without a trained matrix/);
  });

  it('plans and compiles no training step for a job that only evaluates', async () => {
    const validated = { ...program, validation: { data: () => [] } };
    const compile = async (computations: readonly unknown[]) => [`${computations.length} computations`];
    const target = { ...gpu, compiler: { ...gpu.compiler!, compile } };
    const planned = await plan({ batchSize: 4096, sharding: 'None', onlyEvaluates: true }, target, validated);
    assert.deepEqual([planned.plan.steady.events, planned.plan.peak.bytes], [[], planned.plan.baseBytes]);
    assert.deepEqual(planned.notes, [`${planned.validation!.evaluation.graph.nodes.length} computations`]);
  });

  it('traces no backward pass for such a job, so its model needs no gradient', async () => {
    const model: TrainingProgram['model'] = (tf) => {
      class Lookup extends tf.layers.Layer {
        static className = 'Lookup';
        override call(x: Tensor | Tensor[]) {
          return tf.cast(tf.oneHot(tf.argMax([x].flat()[0]!, -1), units), 'float32');
        }
      }
      const dense = tf.layers.dense({ inputShape: [units], units });
      return tf.sequential({ layers: [dense, tf.layers.dropout({ rate: 0.5 }), new Lookup({})] });
    };
    const evaluated = { ...program, model, validation: { data: () => [] } };
    await assert.rejects(plan({}, gpu, evaluated), { code: 'noGradient' });
    const eager = targetOf(await openEngine('wasm'));
    for (const [target, sharding] of [
      [eager, 'None'],
      [gpu, 'None'],
      [gpu, 'Full'],
    ] as const) {
      const { captured, validation } = await plan({ onlyEvaluates: true, sharding }, target, evaluated);
      assert.deepEqual([captured.randomInputs, validation!.evaluation.graph.outputs.length], [[], 1]);
    }
  });

  it('plans for other ranks within the budget that they would have', async () => {
    const target = estimatedTarget({ device: 'gpu', precision: 'float32' }, true, gpuModelOf('NVIDIA L4'));
    const traceOn = (ranks: Ranks) => {
      const request = { program, parameters: {}, batchSize: 1, seed: 1, recycling: true, ranks };
      return Planner.trace({ ...request, ...memoryOptionsOf({}, target, ranks) }, target);
    };
    const ranks = { worldSize: 16, ranksPerPod: 8 };
    const alone = await traceOn({ worldSize: 1, ranksPerPod: 1 });
    const { deviceBytes } = (await traceOn(ranks)).machine;
    assert.ok(deviceBytes < alone.machine.deviceBytes);
    assert.equal(alone.with({ ranks }).machine.deviceBytes, deviceBytes);
  });

  it('needs the same plan and the same memory for any number of micro-batches', async () => {
    for (const sharding of ['None', 'Optimizer', 'Full'] as const) {
      const sizesWith = async (microBatches: number) => {
        const planned = await plan({ sharding, batchSize: 2 * microBatches, microBatchSize: 2 });
        const { plan: schedules, update } = planned;
        return [JSON.stringify(schedules), update.operations.length, peakBytes(planned), hostBytes(planned, worldSize)];
      };
      assert.deepEqual(await sizesWith(4096), await sizesWith(3));
    }
  });

  it('validates in micro-batches', async () => {
    const validated = { ...program, validation: { data: () => [] } };
    const evaluationWith = async (microBatchSize: number) =>
      (await plan({ batchSize: 4096, microBatchSize }, gpu, validated)).validation!.evaluation;
    const whole = await evaluationWith(4096);
    const split = await evaluationWith(1024);
    assert.equal(split.batchSize, 1024);
    assert.ok(split.extraBytes < 0.3 * whole.extraBytes);
  });

  for (const depth of [1, 3])
    it(`estimates the attention of a CPU as XLA compiles it, at depth ${depth} @native`, async () => {
      const config = {
        model_type: 'llama',
        num_hidden_layers: depth,
        hidden_size: 8,
        intermediate_size: 8,
        vocab_size: 8,
      };
      const model: TrainingProgram['model'] = (tf) =>
        fromConfig({ ...config, num_attention_heads: 2 }).build(tf, { sequenceLength: 256 });
      const llama = { ...program, model, loss: 'sparseSoftmaxCrossEntropy' } as const;
      const engine = await openTestEngine('xla');
      const alone = { ranks: { worldSize: 1 }, singleRank: true };
      const compiled = peakBytes(await plan(alone, targetOf(engine), llama));
      const estimated = peakBytes(await plan(alone, estimatedTarget(engine.compiler!.settings, true), llama));
      engine.dispose();
      assert.ok(estimated >= compiled && estimated < 1.25 * compiled, `${estimated} for ${compiled}`);
    });

  describe('with a pool', () => {
    const job = { batchSize: 16_384, fixed: { forwardSegments: layers }, sharding: 'None' } as const;
    const inPool = (poolBytes: number, more: Partial<BuildRequest> = {}, target = gpu) =>
      plan(
        { ...job, budgetBytes: 2 ** 34, reservePool: () => poolBytes, ...more },
        { ...target, memory: { totalBytes: 2 ** 35 } },
      );

    it('sizes it for the estimate before compiling, also on the ranks that take the stored plan', async () => {
      const estimatedBytes = peakBytes(await inPool(2 ** 33));
      const underestimated: PlanTarget = { ...gpu, bytesOf: (graph) => (node) => gpu.bytesOf(graph)(node) + 2 ** 20 };
      const entries = new Map<string, Uint8Array>();
      const planCache = {
        get: async (key: string) => entries.get(key),
        put: async (key: string, value: Uint8Array) => void entries.set(key, value),
      };
      const eventsOfRank = async (poolBytes: number) => {
        const events: (number | 'compile')[] = [];
        const reservePool = (bytes: number) => events.push(bytes) && poolBytes;
        const target = watched(underestimated, () => events.push('compile'));
        const { memoryAccount } = await inPool(poolBytes, { planCache, reservePool }, target);
        assert.partialDeepStrictEqual(memoryAccount, { poolBytes, collectiveBytes: weightBytes });
        return { events, compiledBytes: memoryAccount!.peakBytes };
      };
      const { events, compiledBytes } = await eventsOfRank(2 ** 33);
      assert.deepEqual(events, [estimatedBytes, 'compile']);
      assert.deepEqual((await eventsOfRank(2 ** 33)).events, events);
      // A rank on a crowded GPU asks for what rank 0's plan needs, and does not choose another.
      assert.deepEqual((await eventsOfRank(estimatedBytes)).events, [...events, compiledBytes]);
    });

    it('leaves room to autotune the largest op, also with a stored plan', async () => {
      const entries = new Map<string, Uint8Array>();
      const planCache = {
        get: async (key: string) => entries.get(key),
        put: async (key: string, value: Uint8Array) => void entries.set(key, value),
      };
      const asked: unknown[] = [];
      const reservePool = (_: number, needs?: PoolNeeds) => asked.push(needs?.autotuningBytes) && 2 ** 33;
      for (const _ of ['searched', 'stored']) await inPool(2 ** 33, { planCache, reservePool });
      // The input and two copies of the output, the weight, four pairs of red zones, and the workspace.
      const expected = 4 * (3 * job.batchSize * units + units ** 2) + 4 * 2 ** 24 + 2 ** 30;
      assert.deepEqual(asked, [expected, expected]);
    });

    it('gives the large headroom only to models with convolutions, also with a stored plan', async () => {
      const h200 = estimatedTarget({ device: 'gpu', precision: 'tf32' }, true, gpuModelOf('NVIDIA H200'));
      const ranks = { worldSize: 1, ranksPerPod: 1 };
      const headroomsOf = async (trained: TrainingProgram, batchSize: number) => {
        const entries = new Map<string, Uint8Array>();
        const planCache = {
          get: async (key: string) => entries.get(key),
          put: async (key: string, value: Uint8Array) => void entries.set(key, value),
        };
        const reserved: PoolSizes[] = [];
        const memory = memoryOptionsOf({}, h200, ranks, undefined, (sizes) => reserved.push(sizes));
        for (const _ of ['searched', 'stored']) await plan({ ...memory, ranks, batchSize, planCache }, h200, trained);
        return reserved.map((sizes) => (sizes.poolBytes > 3.49 * sizes.peakBytes ? 'large' : 'usual'));
      };
      const convolutional: TrainingProgram['model'] = (tf) =>
        tf.sequential({ layers: [tf.layers.conv2d({ inputShape: [16, 16, 8], filters: 8, kernelSize: 3 })] });
      assert.deepEqual(await headroomsOf({ ...program, model: convolutional }, 2 ** 18), ['large', 'large']);
      assert.deepEqual(await headroomsOf(program, 2 ** 20), ['usual', 'usual']);
    });

    it('warns of a memory.headroom for which the GPU has no room, unless a lower budget makes it', async () => {
      const l4 = estimatedTarget({ device: 'gpu', precision: 'tf32' }, true, gpuModelOf('NVIDIA L4'));
      const ranks = { worldSize: 1, ranksPerPod: 1 };
      const warningsOf = async (memory: { budget?: string; headroom?: string }) => {
        const options = memoryOptionsOf({ headroom: '19Gi', ...memory }, l4, ranks);
        return (await plan({ ...options, ranks, batchSize: 2 ** 20 }, l4)).ignoredSettings.join();
      };
      const warning = await warningsOf({});
      const advice = /^memory\.headroom is 19\.0 GiB, but the plan leaves only .* memory\.budget: (\d+Mi)$/;
      const [, budget = ''] = advice.exec(warning) ?? assert.fail(warning);
      assert.equal(await warningsOf({ budget }), '');
      assert.match(await warningsOf({ headroom: '1Ti' }), /lower the setting$/);
    });

    it('plans again, and says why, if the compiled plan exceeds it', async () => {
      const poolBytes = Math.floor(0.9 * peakBytes(await inPool(2 ** 33)));
      const planned = await inPool(poolBytes);
      assert.ok(peakBytes(planned) <= poolBytes);
      assert.match(planned.notes.join(), /to fit the plan into its pool of .* \(memory\.headroom sets a larger one\)/);
      await assert.rejects(inPool(2 ** 20), /the smallest plan needs .*, more than its pool of 1\.00 MiB/);
    });
  });

  it('does not suggest LoRA for a model without pretrained weights', async () => {
    await assert.rejects(plan({ budgetBytes: 2 ** 22 }), /no plan fits(?!.*lora)/);
  });

  it('names only the changes that would make a language model fit', async () => {
    const config = { model_type: 'llama', num_hidden_layers: 2, hidden_size: 1024, vocab_size: 512 };
    const adviceFor = async (sequenceLength: number, budgetBytes: number, more = {}) => {
      const parameters = { sequenceLength, lora: { rank: 1 }, ...more };
      const model: TrainingProgram['model'] = (tf, options) => fromConfig(config).build(tf, options as BuildOptions);
      const trained = { ...program, model, loss: 'sparseSoftmaxCrossEntropy' } as const;
      const target = estimatedTarget({ device: 'gpu', precision: 'bfloat16' });
      const job = { parameters, budgetBytes, sharding: 'Auto', singleRank: true, ranks: { worldSize: 1 } } as const;
      const message = await plan(job, target, trained).then(() => 'fits', String);
      return message.match(/offload frozen|quantization: \w+|lower sequenceLength/g);
    };
    const mib = 2 ** 20;
    // The weights take 43 MiB in NF4, but a layer's dequantized weights need more than twice that.
    assert.deepEqual(await adviceFor(8, 128 * mib), ['offload frozen']);
    assert.deepEqual(await adviceFor(8, 170 * mib, { quantization: 'fp8' }), ['offload frozen', 'quantization: nf4']);
    assert.deepEqual(await adviceFor(2048, 256 * mib, { quantization: 'nf4' }), ['lower sequenceLength']);
  });

  it('refuses a job of one pod whose communication would be quantized on more pods', async () => {
    const job = { budgetBytes: 2 ** 10, sharding: 'Auto', quantizedBits: 4, ranks: { worldSize: 1 } } as const;
    await assert.rejects(plan(job), /no plan fits the memory budget/);
  });

  it('chooses Full across pods only if they share their storage, and otherwise says so', async () => {
    const budgetBytes = await smallestBytes({ sharding: 'Full' });
    const pod = { hasSharedStorage: false };
    await assert.rejects(plan({ budgetBytes, pod }), /fits only with memory\.sharding: Full, .* ReadWriteMany/);
    assert.equal((await plan({ budgetBytes, pod, sharding: 'Full' })).sharding.kind, 'Full');
    assert.equal(
      (await plan({ budgetBytes, pod, ranks: { worldSize, ranksPerPod: worldSize } })).sharding.kind,
      'Full',
    );
  });

  it('shards to fit into host memory, and warns if that is not enough', async () => {
    const ranks = { worldSize, ranksPerPod: worldSize };
    const replicated = await plan({ ranks });
    assert.equal(replicated.sharding.kind, 'None');
    const pod = { memoryBytes: worldSize * hostBytes(replicated, worldSize) - weightBytes };
    const sharded = await plan({ ranks, pod });
    assert.deepEqual([sharded.sharding.kind, hostMemoryProblem(sharded, pod)], ['Optimizer', undefined]);
    assert.match(
      hostMemoryProblem(sharded, { memoryBytes: weightBytes }) ?? '',
      /but has 2\.00 MiB, so it may be killed/,
    );
  });

  it('builds a stored choice without searching, unless the machine has changed', async () => {
    const entries = new Map<string, Uint8Array>();
    const planCache = {
      get: async (key: string) => entries.get(key),
      put: async (key: string, entry: Uint8Array) => void entries.set(key, entry),
    };
    const attempt = async (options: Partial<BuildRequest>) => {
      let estimates = 0;
      const { plan: planned, notes } = await plan({ ...options, planCache, onEstimate: () => (estimates += 1) });
      return { planned, notes: notes.filter((note) => !note.endsWith('without searching')), searches: estimates > 0 };
    };
    const budgetBytes = await smallestBytes({ sharding: 'Optimizer' });
    const first = await attempt({ budgetBytes });
    assert.ok(first.searches);
    for (const rank of [1, 0]) assert.deepEqual(await attempt({ budgetBytes, rank }), { ...first, searches: false });
    assert.ok((await attempt({ budgetBytes: 2 * budgetBytes })).searches);
  });

  it('predicts host memory for a share of a sharded state, one tensor of the export, and no snapshot', async () => {
    const [sharded, replicated] = [await plan({ sharding: 'Optimizer' }), await plan({})];
    assert.equal(hostBytes(replicated, worldSize) - hostBytes(replicated, 1), 3 * weightBytes);
    // XLA's pinned pool holds a shard of one layer instead of the layer.
    const smallerPool = (1 - 1 / worldSize) / layers;
    assert.equal(
      hostBytes(sharded, worldSize) - hostBytes(replicated, 1),
      (3 / worldSize - 3 + 1 / layers - smallerPool) * weightBytes,
    );
  });
});

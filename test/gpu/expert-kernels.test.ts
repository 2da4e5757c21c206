import assert from 'node:assert/strict';
import { env } from 'node:process';
import { peakBytes } from '../../worker/compile/budget/peak.ts';
import { buildTraining, describeTraining, type PlannedTraining, planTraining } from '../../worker/compile/build.ts';
import { expertFallback } from '../../worker/compile/expert-fallback.ts';
import { estimatedTarget } from '../../worker/compile/plan-target.ts';
import { withBodies } from '../../worker/engine/chunked.ts';
import { computationOf, type EngineSettings } from '../../worker/engine/engine.ts';
import { gpuModels } from '../../worker/engine/gpu-models.ts';
import { generator } from '../../worker/engine/random.ts';
import { installProblem, testSettings } from '../../worker/engine/testing/native-setup.ts';
import { skipTest } from '../../worker/engine/testing/skip.ts';
import { XlaEngine } from '../../worker/engine/xla/engine.ts';
import { Executables } from '../../worker/engine/xla/executables.ts';
import { interpretingClient } from '../../worker/engine/xla/lowering/testing/interpreting-client.ts';
import { openTestClient } from '../../worker/engine/xla/lowering/testing/run-cases.ts';
import type { PjrtClient } from '../../worker/engine/xla/pjrt/client.ts';
import { devicelessTarget } from '../../worker/inspect/predict.ts';
import { RoutedExperts, type RoutedExpertsOptions } from '../../worker/layers/routed-experts.ts';
import { defineTraining } from '../../worker/program/define.ts';
import { withCudaPlugin } from './cuda-plugin.ts';

const settings: EngineSettings = { device: 'gpu', precision: 'bfloat16' };
const gpuNamed = (name: string) => gpuModels.find((gpu) => gpu.name === name)!;

type Experts = RoutedExpertsOptions & { features: number; tokens: number };

/** A trained projection comes first, so that the experts also compute the gradient of their input. */
function requestOf({ features, tokens, ...options }: Experts) {
  const program = defineTraining({
    model: (tf) => {
      const inputs = tf.input({ shape: [tokens, features] });
      const projected = tf.layers.dense({ units: features }).apply(inputs);
      return tf.model({ inputs, outputs: new RoutedExperts(options).apply(projected) as typeof inputs });
    },
    loss: 'meanSquaredError',
    optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
    *data() {
      const random = generator(3);
      const sample = () => Float32Array.from({ length: tokens * features }, () => 8 * random() - 4);
      for (;;) yield { x: sample(), y: sample() };
    },
  });
  return { program, parameters: {}, batchSize: 1, seed: 0, recycling: true, singleRank: true };
}

const loraOf = (rank: number) => ({ lora: { rank, targets: ['gate_up', 'down'] } }) as const;
const tiny = { features: 24, tokens: 20, numExperts: 3, topK: 2, units: 8 };
const qwen3 = { features: 2048, tokens: 8192, numExperts: 128, topK: 8, units: 768 };

const groupedCallsOf = ({ graph }: PlannedTraining) =>
  graph.nodes
    .map(computationOf)
    .flatMap(withBodies)
    .flatMap(({ calls }) => calls.filter(({ kernel }) => kernel.startsWith('GroupedLinear')));
const kernelCountOf = (planned: PlannedTraining) =>
  groupedCallsOf(planned).filter(({ attrs }) => attrs['usesTriton']).length;

describe('the plan of experts', () => {
  const plan = (experts: Experts, changes: Partial<EngineSettings> = {}) =>
    planTraining(requestOf(experts), estimatedTarget({ ...settings, ...changes }, true));

  it("adds LoRA's update in the kernel of its projection, in both passes", async () => {
    const calls = groupedCallsOf(await plan({ ...tiny, ...loraOf(2) }));
    assert.ok(calls.every(({ attrs }) => attrs['usesTriton']));
    const fused = calls.filter(({ inputs }) => 'addedX' in inputs).map(({ attrs }) => attrs['transposed']);
    assert.deepEqual(fused, [false, false, true, true]);
  });

  for (const changes of [{ expertKernels: false }, { precision: 'tf32' }, { device: 'cpu' }] as const)
    it(`keeps ordinary ops with ${JSON.stringify(changes)}`, async () => {
      assert.equal(kernelCountOf(await plan({ ...tiny, ...loraOf(2) }, changes)), 0);
    });

  it('counts no copy of the weights for the kernels', async () => {
    const experts = { ...qwen3, ...loraOf(16) };
    const savedBytes = peakBytes(await plan(experts, { expertKernels: false })) - peakBytes(await plan(experts));
    const gateUpBytes = 2 * qwen3.numExperts * 2 * qwen3.units * qwen3.features;
    assert.ok(savedBytes > 2 * gateUpBytes, `${savedBytes} bytes are saved`);
  });
});

describe("the check of the experts' kernels @native", function () {
  this.timeout(300_000);
  let cpu: PjrtClient | undefined;
  before(function () {
    if (testSettings.device === 'gpu') return skipTest(this, 'the interpreter needs XLA for CPUs');
    cpu = openTestClient(this);
  });
  after(() => cpu?.dispose());

  async function build(experts: Experts, client: PjrtClient) {
    const engine = new XlaEngine(client, new Executables(client, settings, 1), settings);
    return await buildTraining({ ...requestOf(experts), engine });
  }

  it('accepts the kernels', async () => {
    const training = await build({ ...tiny, ...loraOf(2) }, interpretingClient(cpu!, 9));
    assert.deepEqual(describeTraining(training).expertKernels, { problem: undefined });
    assert.equal(kernelCountOf(training), 12);
  });

  const lastDot = /tt\.dot \S+ \S+ (\S+) : .* -> (\S+)(?![^]*tt\.dot)/;
  const faults: Record<string, [Experts, edit: (kernel: string) => string, RegExp]> = {
    "a product without LoRA's update": [
      { ...tiny, ...loraOf(1) },
      (kernel) => (kernel.match(/tt\.dot/g)!.length > 1 ? kernel.replace(lastDot, 'arith.minsi $1, $1 : $2') : kernel),
      /GroupedLinear gave other results than ordinary ops for the shapes .*"addedX"/,
    ],
    'a gradient that is never written': [
      tiny,
      (kernel) => (kernel.includes('grouped_gradient') ? kernel.replace(/^tt\.store.*\n/m, '') : kernel),
      /GroupedLinearGrad gave other results/,
    ],
  };
  for (const [title, [experts, edit, message]] of Object.entries(faults))
    it(`plans again with ordinary ops after ${title} @slow`, async () => {
      const training = await build(experts, interpretingClient(cpu!, 9, edit));
      assert.match(training.notes.find((note) => note.startsWith(expertFallback))!, message);
      assert.match(describeTraining(training).expertKernels!.problem!, message);
      assert.equal(kernelCountOf(training), 0);
    });
});

describe("compiling the experts' kernels without a GPU @e2e @linux", function () {
  this.timeout(900_000);
  let withPlugin: NodeJS.ProcessEnv;
  before(async function () {
    const problem = installProblem(env, 'cpu') && installProblem(env, 'gpu');
    if (problem !== undefined) return skipTest(this, problem);
    withPlugin = await withCudaPlugin(env);
  });

  async function assertCompiles(experts: Experts, name: string, changes: Partial<EngineSettings> = {}) {
    const request = requestOf(experts);
    const chosen = { ...settings, ...changes };
    const compiled = await planTraining(request, devicelessTarget(chosen, gpuNamed(name), withPlugin));
    const estimated = await planTraining(request, estimatedTarget(chosen, true, gpuNamed(name)));
    assert.equal(kernelCountOf(compiled) > 0, chosen.expertKernels ?? true);
    assert.ok(peakBytes(estimated) >= peakBytes(compiled), `${peakBytes(estimated)} < ${peakBytes(compiled)}`);
  }

  it('finds the deprecated call for Triton in the pinned plugin', () => assertCompiles(qwen3, 'h100'));

  for (const name of ['a100', 'l4', 'h100', 'b200', 'rtx5090'])
    for (const rank of [1, 32, 128])
      it(`fits the shared memory of the ${name} with LoRA of rank ${rank} @long`, () =>
        assertCompiles({ ...qwen3, ...loraOf(rank) }, name));

  it('compiles them inside a loop over chunks of rows @long', async () => {
    const target = devicelessTarget(settings, gpuNamed('h100'), withPlugin);
    const planned = await planTraining({ ...requestOf({ ...qwen3, ...loraOf(16) }), fixed: { rowChunks: 4 } }, target);
    const outsideLoops = planned.graph.nodes.flatMap((node) => computationOf(node).calls);
    assert.ok(kernelCountOf(planned) >= 12);
    assert.ok(outsideLoops.every(({ attrs }) => !attrs['usesTriton']));
  });

  for (const [method, options] of Object.entries({ 'full training': {}, LoRA: loraOf(16) }))
    it(`needs no more than the estimate with ordinary ops and ${method} @long`, () =>
      assertCompiles({ ...qwen3, ...options }, 'h100', { expertKernels: false }));
});

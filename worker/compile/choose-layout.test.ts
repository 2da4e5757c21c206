import assert from 'node:assert/strict';
import { env } from 'node:process';
import type { TrainingState } from '../checkpoint/state.ts';
import type { Algorithm } from '../engine/convolutions.ts';
import type { Engine } from '../engine/engine.ts';
import type { ImageFormat } from '../engine/formats.ts';
import { installProblem } from '../engine/install/installed.ts';
import { openEngine } from '../engine/open.ts';
import { withGpuLayouts } from '../engine/testing/gpu-layouts.ts';
import { testSettings } from '../engine/testing/native-setup.ts';
import type { Graph, Node } from '../graph/graph.ts';
import { aggregateMetrics } from '../membership/aggregate.ts';
import type { TrainingProgram } from '../program/define.ts';
import { loadBuiltin } from '../program/load.ts';
import { parseParameters } from '../program/parameters.ts';
import type { FromCompute } from '../rank/compute/messages.ts';
import { singleRankReducer } from '../step/loopback.ts';
import { runTraining } from '../step/run.ts';
import { everything, plain, rectified } from '../step/testing/small-programs.ts';
import { buildTraining, type CompiledTraining, describeTraining } from './build.ts';

const formats: readonly ImageFormat[] = ['NHWC', 'NCHW'];
const imagesOf = ({ attrs }: Pick<Node, 'attrs'>) => attrs['dataFormat'] as ImageFormat;

/** Algorithm and workspace size of each forward convolution. */
const algorithmsOf = ({ nodes }: Graph) =>
  nodes
    .filter(({ attrs, role }) => attrs['filterFormat'] !== undefined && role === 'forward')
    .map(({ attrs: { algorithm, workspaceBytes } }) => [algorithm, workspaceBytes]);

/** Fake timings: each convolution takes `milliseconds`, or half as long with a workspace of `bytes`. */
const taking =
  (milliseconds: Readonly<Record<ImageFormat, number>>, bytes = 4096) =>
  (node: Pick<Node, 'attrs'>): Algorithm[] => [
    { number: 1, milliseconds: milliseconds[imagesOf(node)] / 2, workspaceBytes: bytes },
    { number: 2, milliseconds: milliseconds[imagesOf(node)], workspaceBytes: 0 },
  ];

async function smallVgg(): Promise<{ program: TrainingProgram; parameters: unknown }> {
  const program = await loadBuiltin('vgg16');
  return { program, parameters: parseParameters(program, { imageSize: 32, classes: 3, width: 1 / 16 }) };
}

interface Run {
  training: CompiledTraining;
  engine: Engine;
  state: TrainingState;
  snapshots: TrainingState[];
  warnings: string[];
  metrics: Readonly<Record<string, number>>;
  measuredPeakBytes: number;
}

describe('layout selection', () => {
  let wasm: Engine;
  beforeEach(async () => {
    wasm = await openEngine('wasm');
  });

  const build = (engine: Engine, subject: { program: TrainingProgram; parameters?: unknown }, singleRank = false) =>
    buildTraining({ parameters: {}, ...subject, batchSize: 4, seed: 7, recycling: true, engine, singleRank });

  const train = async (training: CompiledTraining, from = training.initial): Promise<Run> => {
    const snapshots: TrainingState[] = [];
    const warnings: string[] = [];
    let metrics: Run['metrics'] = {};
    const post = (message: FromCompute) => {
      if (message.kind === 'snapshot') snapshots.push(message.state);
      if (message.kind === 'step' && message.warning !== undefined) warnings.push(message.warning);
    };
    const { state, measuredPeakBytes } = await runTraining({
      training,
      reducer: singleRankReducer(training),
      state: from,
      rank: 0,
      worldSize: 1,
      steps: 6,
      checkpointEverySteps: 4,
      clock: () => performance.now(),
      post,
      stopAfter: () => undefined,
      reportValidation: async ({ measures }) => {
        metrics = aggregateMetrics([measures]);
        return { isBest: false };
      },
    });
    const { engine } = training.request;
    assert.equal(engine.liveBytes(), 0);
    return { training, engine, state, snapshots, warnings, metrics, measuredPeakBytes };
  };

  for (const images of formats) {
    for (const [name, subject] of [
      ['a small VGG', smallVgg],
      ['batch normalization and dropout with Adam', () => ({ program: everything })],
      ['one convolution and pooling', () => ({ program: plain })],
    ] as const) {
      it(`trains to the same weights in ${images} as in the captured layout, for ${name}`, async function () {
        this.timeout(30_000);
        const asked = await subject();
        const expected = await train(await build(wasm, asked));
        for (const alone of [false, true]) {
          const engine = withGpuLayouts(wasm, [images], taking({ NHWC: 1, NCHW: 1 }));
          const found = await train(await build(engine, asked, alone));
          assert.equal(found.training.layout?.images, images);
          assert.ok(found.training.graph.variables.some(({ stored }) => stored !== undefined));
          assert.deepEqual(found.warnings, []);
          assert.equal(found.measuredPeakBytes, found.training.plan.peak.bytes);
          near(found.state, expected.state);
          near(found.snapshots[0]!, expected.snapshots[0]!);
          assert.equal(found.metrics['accuracy'], expected.metrics['accuracy']);
          const { graph, validation } = found.training;
          if (validation !== undefined)
            assert.deepEqual(algorithmsOf(validation.evaluation.graph), algorithmsOf(graph));
        }
      });
    }
  }

  it('trains to the same weights in every layout that the native engine supports @gpu', async function () {
    this.timeout(120_000);
    const problem = installProblem(env, testSettings.device);
    const native = problem === undefined ? await openEngine('native', testSettings) : undefined;
    const choices = native?.convolutions;
    if (native === undefined || choices === undefined || choices.imageFormats.length === 0) {
      native?.dispose();
      console.log(`      skipped: ${problem ?? 'this engine has no layout support; set HAYATE_TEST_DEVICE=gpu'}`);
      this.skip();
    }
    const { convolver } = choices;
    const algorithms = choices.algorithms.bind(choices);
    const knowing = (imageFormats: readonly ImageFormat[]): Engine =>
      Object.assign(Object.create(native), { convolutions: { imageFormats, convolver, algorithms } });
    for (const subject of [await smallVgg(), { program: rectified }]) {
      const expected = await train(await build(knowing([]), subject));
      for (const images of choices.imageFormats) {
        const found = await train(await build(knowing([images]), subject));
        assert.equal(found.training.layout?.images, images);
        assert.equal(found.measuredPeakBytes, found.training.plan.peak.bytes);
        near(found.state, expected.state, 1e-2);
      }
    }
    native.dispose();
  });

  it('keeps initial weights and checkpoints interchangeable between layouts', async () => {
    const [usual, laid] = [
      await build(wasm, { program: plain }),
      await build(withGpuLayouts(wasm, ['NCHW']), { program: plain }),
    ];
    assert.deepEqual(laid.initial, usual.initial);
    const expected = await train(usual);
    near((await train(laid, expected.snapshots[0])).state, expected.state);
    near((await train(usual, (await train(laid)).snapshots[0])).state, expected.state);
  });

  it('picks the first layout unless another is 5 % faster, and reports why', async () => {
    const subject = await smallVgg();
    const layoutOf = async (milliseconds: Readonly<Record<ImageFormat, number>>) =>
      (await build(withGpuLayouts(wasm, formats, taking(milliseconds, 0)), subject)).layout!;
    const alike = await layoutOf({ NHWC: 100, NCHW: 96 });
    assert.equal(alike.images, 'NHWC');
    assert.match(
      alike.reasons[0]!,
      /^image layout is NHWC: 1900\.0 ms per step for convolutions and transposes, 1824\.0 ms in NCHW, which is not 5 % faster$/,
    );
    const faster = await layoutOf({ NHWC: 100, NCHW: 94 });
    assert.equal(faster.images, 'NCHW');
    assert.match(faster.reasons[0]!, /^image layout is NCHW: 1786\.0 ms per step .*, 1900\.0 ms in NHWC$/);
  });

  it('includes the cost of added transposes', async () => {
    const subject = await smallVgg();
    const times = { NHWC: 1e-6, NCHW: 0.5e-6 };
    assert.equal((await build(withGpuLayouts(wasm, formats, taking(times)), subject)).layout!.images, 'NHWC');
  });

  it('plans workspaces without changing the events or the plan hash', async () => {
    const subject = await smallVgg();
    const build4 = (bytes: number, milliseconds: number) =>
      build(withGpuLayouts(wasm, ['NHWC'], taking({ NHWC: milliseconds, NCHW: 1 }, bytes)), subject);
    const [none, some, nothing] = [
      await build4(0, 1),
      await build4(40_000, 3),
      await build(withGpuLayouts(wasm, ['NHWC']), subject),
    ];
    assert.equal(some.layout!.workspaceBytes, 40_000);
    assert.ok(some.plan.peak.bytes <= 1.25 * none.plan.peak.bytes);
    assert.deepEqual(some.plan.steady, none.plan.steady);
    const [first, second, third] = await Promise.all([none, some, nothing].map(describeTraining));
    assert.deepEqual([second!.planHash, third!.planHash], [first!.planHash, first!.planHash]);
    assert.deepEqual(second!.choices, some.layout!.reasons);
    assert.match(second!.choices[1]!, /^convolutions take 57\.0 ms with workspaces within 2 MiB$/);
    const other = await describeTraining(await build(withGpuLayouts(wasm, ['NCHW']), subject));
    assert.notEqual(other.planHash, first!.planHash);
  });

  describe('after a restart', () => {
    const on = (convolver: string, imageFormats = formats, milliseconds = { NHWC: 1, NCHW: 100 }) =>
      withGpuLayouts(wasm, imageFormats, taking(milliseconds), convolver);
    const measuresNothing = (convolver: string) =>
      withGpuLayouts(wasm, formats, () => assert.fail('algorithms were benchmarked again'), convolver);
    const restart = async (engine: Engine, subject: Awaited<ReturnType<typeof smallVgg>>, before: CompiledTraining) => {
      const convolutions = before.layout!.convolutions;
      return buildTraining({ ...subject, batchSize: 4, seed: 7, recycling: true, engine, convolutions });
    };

    it('reuses the previous algorithms on the same GPU model without benchmarking', async () => {
      const subject = await smallVgg();
      const before = await build(on('a GPU', formats, { NHWC: 100, NCHW: 1 }), subject);
      const after = await restart(measuresNothing('a GPU'), subject, before);
      assert.equal(after.layout!.images, 'NCHW');
      assert.deepEqual([after.graph, after.plan], [before.graph, before.plan]);
      assert.deepEqual(after.layout!.convolutions, before.layout!.convolutions);
      const algorithms = after.graph.nodes.flatMap(({ attrs }) => attrs['algorithm'] ?? []);
      assert.ok(algorithms.length > 10 && algorithms.includes(1));
    });

    it('benchmarks again if the GPU, layout or model changed, and reports why', async () => {
      const subject = await smallVgg();
      const before = await build(on('a GPU'), subject);
      for (const [engine, asked, why] of [
        [
          on('another GPU'),
          subject,
          /reselecting convolution algorithms: they were chosen for a GPU, but this is another GPU; weights may differ/,
        ],
        [
          on('a GPU', ['NCHW']),
          subject,
          /reselecting convolution algorithms: the previous layout was NHWC, which HAYATE_GPU_LAYOUT excludes; weights/,
        ],
        [
          on('a GPU'),
          { program: plain, parameters: {} },
          /reselecting convolution algorithms: the convolutions of the model have changed; weights/,
        ],
      ] as const) {
        const after = await restart(engine, asked, before);
        const fresh = await build(engine, asked);
        assert.deepEqual(after.graph, fresh.graph);
        assert.match(after.layout!.reasons[0]!, why);
        assert.deepEqual(after.layout!.reasons.slice(1), fresh.layout!.reasons);
      }
    });
  });

  it('reports if only one layout is available', async () => {
    const { layout } = await build(withGpuLayouts(wasm, ['NCHW']), { program: plain });
    assert.equal(layout!.reasons[0], 'image layout is NCHW, the only one available');
  });

  it('keeps the captured graph if the engine has no layouts or the model has no convolutions', async () => {
    assert.equal((await build(wasm, { program: plain })).layout, undefined);
    const dense: TrainingProgram = {
      ...plain,
      model: (tf) =>
        tf.sequential({ layers: [tf.layers.flatten({ inputShape: [6, 6, 1] }), tf.layers.dense({ units: 3 })] }),
    };
    const usual = await build(wasm, { program: dense });
    const laid = await build(withGpuLayouts(wasm, formats), { program: dense });
    assert.deepEqual([laid.layout, laid.graph, laid.plan], [undefined, usual.graph, usual.plan]);
  });
});

/** Asserts that two states are equal within `tolerance`, relative to each tensor's largest element. */
function near(found: TrainingState, expected: TrainingState, tolerance = 1e-3): void {
  assert.equal(found.step, expected.step);
  assert.deepEqual(
    found.tensors.map(({ name, shape }) => ({ name, shape })),
    expected.tensors.map(({ name, shape }) => ({ name, shape })),
  );
  found.tensors.forEach(({ name, data }, at) => {
    const other = expected.tensors[at]!.data;
    const scale = other.reduce((largest, x) => Math.max(largest, Math.abs(x)), 1e-3);
    const worst = data.reduce((largest, x, i) => Math.max(largest, Math.abs(x - other[i]!)), 0);
    assert.ok(worst <= tolerance * scale, `${name} is off by ${worst} of ${scale}`);
  });
}

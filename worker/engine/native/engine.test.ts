import assert from 'node:assert/strict';
import { env } from 'node:process';
import mnist from '../../builtin/mnist.ts';
import { captureTraining } from '../../graph/capture.ts';
import { runGraph } from '../../graph/testing/run-graph.ts';
import type { TrainingProgram } from '../../program/define.ts';
import { withTf } from '../../program/with-tf.ts';
import { everything, rectified } from '../../step/testing/small-programs.ts';
import { installProblem } from '../install/installed.ts';
import { openEngine } from '../open.ts';
import { generator } from '../random.ts';
import type { HostData } from '../tensor.ts';
import { engineContract } from '../testing/engine-contract.ts';
import { skipTest } from '../testing/skip.ts';
import type { OptimizerStep } from '../updates.ts';
import { slotNamesOf } from '../updates.ts';

/**
 * Gradient tolerance, relative to the largest element or 0.02, whichever is greater. The floor is needed because a bias
 * before batch normalization has a zero gradient, which leaves only rounding noise.
 */
const tolerance = 1e-4;

const rates = { learningRate: 0.01, epsilon: 1e-7 };
const moments = { ...rates, beta1: 0.9, beta2: 0.999, step: 3 };
/** The steps of one update for each optimizer. Some compute norms first. */
const optimizers: Readonly<Record<string, readonly OptimizerStep[]>> = {
  sgd: [{ kind: 'sgd', learningRate: 0.1 }],
  momentum: [{ kind: 'momentum', learningRate: 0.1, momentum: 0.9, nesterov: false }],
  'Nesterov momentum': [{ kind: 'momentum', learningRate: 0.1, momentum: 0.9, nesterov: true }],
  rmsprop: [{ kind: 'rmsprop', ...rates, decay: 0.9, momentum: 0, centered: false }],
  'centred rmsprop with momentum': [{ kind: 'rmsprop', ...rates, decay: 0.9, momentum: 0.9, centered: true }],
  adagrad: [{ kind: 'adagrad', ...rates }],
  adam: [{ kind: 'adam', ...moments }],
  'adamw with norm clipping': [
    { kind: 'gradientNorm', starts: true },
    { kind: 'adam', ...moments, clipNorm: 1, weightDecay: 0.1 },
  ],
  'sgd with value clipping and L2': [{ kind: 'sgd', learningRate: 0.1, clipValue: 0.2, l2: 0.01 }],
  lamb: [
    { kind: 'lambNorms', ...moments, weightDecay: 0.1, starts: true },
    { kind: 'lamb', ...moments, weightDecay: 0.1 },
  ],
};

describe('native engine @native', () => {
  before(function () {
    const problem = installProblem(env, 'cpu');
    if (problem !== undefined) skipTest(this, problem);
  });

  engineContract(() => openEngine('native'));

  for (const [optimizer, steps] of Object.entries(optimizers)) {
    it(`matches the wasm engine bitwise for ${optimizer}`, async () => {
      const random = generator(9);
      const numbers = () => Float32Array.from({ length: 9003 }, () => random() * 4 - 2);
      const [start, sum, ...slots] = [
        numbers(),
        numbers(),
        ...slotNamesOf(steps.at(-1)!).map(() => numbers().map(Math.abs)),
      ];
      const results: HostData[][] = [];
      for (const name of ['native', 'wasm'] as const) {
        const engine = await openEngine(name);
        const handles = [start, ...slots].map((data) => engine.upload(data, [data.length], 'float32'));
        for (const step of steps) assert.equal(engine.update(handles[0]!, handles.slice(1), sum, 0.25, step), true);
        results.push(handles.map((handle) => engine.read(handle)));
        for (const handle of handles) engine.free(handle);
      }
      assert.deepEqual(results[0], results[1]);
    });
  }

  it('rejects freed handles and use after dispose', async () => {
    const engine = await openEngine('native');
    const handle = engine.upload(Float32Array.of(1), [1], 'float32');
    engine.free(handle);
    assert.throws(() => engine.read(handle), { name: 'EngineError', code: 'kernelFailed' });
    assert.throws(() => engine.free(handle), { name: 'EngineError' });
    engine.dispose();
    assert.throws(() => engine.upload(Float32Array.of(1), [1], 'float32'), { name: 'EngineError' });
  });

  it('leaks nothing when a kernel fails midway', async () => {
    const engine = await openEngine('native');
    const [a, b] = [
      [2, 3],
      [3, 2],
    ].map((shape) => engine.upload(new Float32Array(6), shape, 'float32'));
    const inputs = { a: 0, b: 1, bias: 2 };
    const attrs = { transposeA: false, transposeB: false, activation: 'nosuch' };
    const node = { kernel: '_FusedMatMul', inputs, attrs, outputs: [] } as const;
    assert.throws(() => engine.run(node, { a: a!, b: b! }), { name: 'EngineError', code: 'kernelFailed' });
    assert.equal(engine.liveBytes(), 48);
    engine.dispose();
  });

  for (const [name, program] of Object.entries({ everything, rectified, mnist }) as [string, TrainingProgram][]) {
    it(`matches the wasm engine's loss and gradients for ${name}`, async () => {
      const { graph, initial } = await captureTraining({ program, parameters: {}, batchSize: 4, seed: 7 });
      const [batch] = program.data(
        withTf({ parameters: {}, rank: 0, worldSize: 1, batchSize: 4, seed: 3, startStep: 0, startSample: 0 }),
      ) as Iterable<never>;
      const { x, y } = batch as unknown as Record<'x' | 'y', HostData>;
      const start = { variables: initial, feeds: { x, y }, seed: 1 };
      const [mine, theirs] = await Promise.all(
        (['native', 'wasm'] as const).map(async (engine) => runGraph(await openEngine(engine), graph, start)),
      );
      assert.ok(Math.abs(mine!.loss! - theirs!.loss!) <= tolerance * Math.abs(theirs!.loss!));
      const off = mine!.localGradients.map((values, at) => distance(values, theirs!.localGradients[at]!));
      assert.ok(Math.max(...off) <= tolerance, `gradients are off by ${Math.max(...off)}`);
    });
  }
});

function distance(a: HostData, b: HostData): number {
  let [worst, scale] = [0, 2e-2];
  for (let i = 0; i < a.length; i++) {
    worst = Math.max(worst, Math.abs(a[i]! - b[i]!));
    scale = Math.max(scale, Math.abs(b[i]!));
  }
  return worst / scale;
}

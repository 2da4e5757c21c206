import assert from 'node:assert/strict';
import { buildTraining, type CompiledTraining } from '../compile/build.ts';
import { initialState } from '../compile/testing/initial-state.ts';
import { feedSpecs, feedsOf } from '../data/batch.ts';
import { type Engine, type ExecutableStore } from '../engine/engine.ts';
import { EmulatedAllReduce } from '../engine/testing/emulated-all-reduce.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import { EngineError } from '../errors/engine-error.ts';
import type { Batch, TrainingProgram } from '../program/define.ts';
import { withTf } from '../program/with-tf.ts';
import { DeviceReducer, HostReducer } from './gradient-reducer.ts';
import { readNow, type StepContext } from './step-context.ts';
import { everything, plain, rectified } from './testing/small-programs.ts';
import { trainStep } from './train-step.ts';
import { openLedger, Weights } from './weights.ts';

const globalBatch = 32;
const steps = 20;

const executables = new Map<string, Uint8Array>();
const store: ExecutableStore = {
  get: async (key) => executables.get(key),
  put: async (key, bytes) => void executables.set(key, bytes),
};

type ReducerKind = 'host' | 'device';

interface Options {
  engineName?: 'wasm' | 'xla';
  reducerKind?: ReducerKind;
  program?: TrainingProgram;
  /** Larger gradients are split. */
  bucketBytes?: number;
  /** Steps between drains. */
  drainEvery?: number;
}

interface Rank {
  training: CompiledTraining;
  context: StepContext;
  weights: Weights;
  batches: Iterator<Batch>;
}

/** Emulates all ranks of a group on one thread. */
async function openGroup(
  worldSize: number,
  { engineName = 'wasm', reducerKind, program = plain, bucketBytes = 4096 }: Options = {},
): Promise<Rank[]> {
  const batchSize = globalBatch / worldSize;
  const group = new EmulatedAllReduce(worldSize);
  const ranks: Rank[] = [];
  for (let rank = 0; rank < worldSize; rank++) {
    const own = await openTestEngine(engineName, { device: 'cpu' });
    const device = reducerKind === 'device' ? group.attach(own, rank) : undefined;
    const engine: Engine = device ?? own;
    const training = await buildTraining({
      program,
      parameters: {},
      batchSize,
      seed: 7,
      recycling: true,
      engine,
      fixed: { forwardSegments: 2 },
      compilation: { store },
      ranks: { worldSize },
      sharding: 'None',
      bucketSizes: { bucketBytes, maxBytes: bucketBytes },
    });
    const { graph, buckets, optimizer } = training;
    const initial = initialState(training);
    group.buckets = buckets;
    const reducer = device
      ? new DeviceReducer(engine, device.allReduce, buckets)
      : new HostReducer(engine, group.onHost(rank));
    const weights = new Weights(engine, graph.variables, optimizer, initial, { worldSize, steps: 1, microBatches: 1 });
    const ledger = openLedger(engine, graph, weights);
    const made = program.data(
      withTf({
        parameters: {},
        rank,
        worldSize,
        batchSize,
        globalBatchSize: worldSize * batchSize,
        seed: 7,
        startStep: 0,
        startSample: 0,
      }),
    ) as Iterable<Batch>;
    const context = {
      graph,
      engine,
      reducer,
      ledger,
      optimizer: weights,
      reader: readNow(engine),
      seed: 7,
      rank,
      constrain: () => {},
    };
    ranks.push({ training, context, weights, batches: made[Symbol.iterator]() });
  }
  return ranks;
}

/** Returns the final weights of each rank. */
async function train(worldSize: number, options: Options = {}): Promise<number[][]> {
  const { drainEvery = 7 } = options;
  const group = await openGroup(worldSize, options);
  for (let step = 0; step < steps; step++) {
    for (const { training, context, batches } of group) {
      const feeds = feedsOf(feedSpecs(context.graph), batches.next().value as Batch, `step ${step}`);
      trainStep(step % drainEvery === 0 ? training.plan.first : training.plan.steady, context, feeds, step);
    }
    if ((step + 1) % drainEvery > 0 && step + 1 < steps) continue;
    for (const { training, context } of group) trainStep(training.plan.drain, context, [], step + 1);
  }
  for (const { context } of group) assert.equal(context.ledger.deviation, undefined);
  return group.map(({ weights }) => weights.save(steps).tensors.flatMap(({ data }) => [...data]));
}

describe('trainStep', () => {
  it('names the event at which the engine failed', async () => {
    const [{ training, context, batches }] = (await openGroup(1)) as [Rank];
    const feeds = feedsOf(feedSpecs(context.graph), batches.next().value as Batch, 'step 0');
    const engine = Object.create(context.engine, {
      run: {
        value: () => {
          throw new EngineError('outOfMemory', 'no memory left');
        },
      },
    }) as Engine;
    const failing = () => trainStep(training.plan.first, { ...context, engine }, feeds, 0);
    assert.throws(failing, {
      code: 'outOfMemory',
      message: /^no memory left \(at \w+ → \[[\d, ]+\] \(layer \d+, forward\), event \d+ of \d+ of a step, with /,
    });
  });

  it('keeps four ranks bitwise identical and within 1e-5 of one rank with the global batch', async () => {
    const [first, ...others] = await train(4);
    for (const other of others) assert.deepEqual(other, first);
    const [alone] = await train(1);
    const initial = initialState((await openGroup(1))[0]!.training).tensors.flatMap(({ data }) => [...data]);
    const distance = (a: number[], b: number[]) => Math.max(...a.map((value, at) => Math.abs(value - b[at]!)));
    assert.ok(distance(first!, alone!) < 1e-5, `they differ by ${distance(first!, alone!)}`);
    assert.ok(distance(first!, initial) > 0.1, 'nothing was trained');
  });

  // A bias before batch normalization can have only rounding error as its gradient, which Adam would amplify.
  const withDropout = { ...everything, optimizer: plain.optimizer };
  for (const [name, program] of Object.entries({ plain, withDropout, rectified })) {
    it(`is bitwise identical with a device all-reduce, in the planned bytes: ${name} @native`, async () => {
      for (const worldSize of [1, 2, 4]) {
        const expected = await train(worldSize, { program, engineName: 'xla' });
        for (const weights of expected) assert.deepEqual(weights, expected[0]);
        const [reference] = await train(worldSize, { program });
        const outliers = reference!.flatMap((value, at) => (Math.abs(value - expected[0]![at]!) < 1e-4 ? [] : [at]));
        assert.deepEqual(outliers, []);
        for (const bucketBytes of [64, 256, 4096]) {
          const drainEvery = bucketBytes === 256 ? 1 : 7;
          assert.deepEqual(
            await train(worldSize, { program, bucketBytes, drainEvery, engineName: 'xla', reducerKind: 'device' }),
            expected,
          );
        }
      }
    });
  }
});

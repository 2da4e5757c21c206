import assert from 'node:assert/strict';
import { planDeviceAllReduce } from '../communication/device/plan.ts';
import { buildTraining, type Training } from '../compile/build.ts';
import { feedsOf, wantedBy } from '../data/batch.ts';
import { type Engine, EngineError } from '../engine/engine.ts';
import { openEngine } from '../engine/open.ts';
import { EmulatedAllReduce } from '../engine/testing/emulated-all-reduce.ts';
import type { Batch, TrainingProgram } from '../program/define.ts';
import { withTf } from '../program/with-tf.ts';
import { DeviceReducer } from './device-reducer.ts';
import { HostReducer } from './host-reducer.ts';
import { readNow } from './readers.ts';
import type { StepContext } from './step-context.ts';
import { everything, plain, rectified } from './testing/small-programs.ts';
import { trainStep } from './train-step.ts';
import { openLedger, Weights } from './weights.ts';

const globalBatch = 32;
const steps = 20;

/** Who adds the gradients. */
type Adding = 'host' | 'device';

interface Options {
  adding?: Adding;
  program?: TrainingProgram;
  /** Larger gradients are divided. */
  bucketBytes?: number;
  /** All sums are taken in after so many steps. */
  drainEvery?: number;
}

interface Rank {
  training: Training;
  context: StepContext;
  weights: Weights;
  batches: Iterator<Batch>;
}

/** Ranks of one group in one thread. */
async function openGroup(
  worldSize: number,
  { adding, program = plain, bucketBytes = 4096 }: Options = {},
): Promise<Rank[]> {
  const batchSize = globalBatch / worldSize;
  const group = new EmulatedAllReduce(worldSize);
  const ranks: Rank[] = [];
  for (let rank = 0; rank < worldSize; rank++) {
    const own = await openEngine('wasm');
    const device = adding === 'device' ? group.attach(own, rank) : undefined;
    const engine: Engine = device ?? own;
    const order = 'Priority';
    const training = await buildTraining({
      program,
      parameters: {},
      batchSize,
      seed: 7,
      recycling: true,
      engine,
      ranks: { worldSize, order },
      bucketSizes: { bucketBytes, maxBytes: bucketBytes },
    });
    const { graph, buckets, optimizer, initial } = training;
    group.buckets = buckets;
    const scheduled = buckets.map((bucket) => ({ ...bucket, collective: 'two-shot' as const, reason: '' }));
    const plan = { worldSize, ranksPerHost: 1, order, chunkBytes: 0, buckets: scheduled } as const;
    device?.exchange.prepare(planDeviceAllReduce(plan, rank));
    const sums = device ? new DeviceReducer(engine, device.exchange) : new HostReducer(engine, group.onHost(rank));
    const weights = new Weights(engine, graph.variables, optimizer, worldSize, initial, 1);
    const ledger = openLedger(engine, graph, weights);
    const made = program.data(
      withTf({ parameters: {}, rank, worldSize, batchSize, seed: 7, startStep: 0 }),
    ) as Iterable<Batch>;
    const context = {
      graph,
      engine,
      sums,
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

/** Weights after some steps, by rank. */
async function train(worldSize: number, options: Options = {}): Promise<number[][]> {
  const { drainEvery = 7 } = options;
  const group = await openGroup(worldSize, options);
  for (let step = 0; step < steps; step++) {
    for (const { training, context, batches } of group) {
      const feeds = feedsOf(wantedBy(context.graph), batches.next().value as Batch, `step ${step}`);
      trainStep(step % drainEvery === 0 ? training.plan.first : training.plan.steady, context, feeds, step);
    }
    if ((step + 1) % drainEvery > 0 && step + 1 < steps) continue;
    for (const { training, context } of group) trainStep(training.plan.drain, context, [], step + 1);
  }
  for (const { context } of group) assert.equal(context.ledger.deviation, undefined);
  return group.map(({ weights }) => weights.save(steps).tensors.flatMap(({ data }) => [...data]));
}

describe('trainStep', () => {
  it('says at which event of the plan an engine failed', async () => {
    const [{ training, context, batches }] = (await openGroup(1)) as [Rank];
    const feeds = feedsOf(wantedBy(context.graph), batches.next().value as Batch, 'step 0');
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

  it('brings four ranks to the same bits, and within 1e-5 of one process that trains on the whole batch', async () => {
    const [first, ...others] = await train(4);
    for (const other of others) assert.deepEqual(other, first);
    const [alone] = await train(1);
    const initial = (await openGroup(1))[0]!.training.initial.tensors.flatMap(({ data }) => [...data]);
    const distance = (a: number[], b: number[]) => Math.max(...a.map((value, at) => Math.abs(value - b[at]!)));
    assert.ok(distance(first!, alone!) < 1e-5, `they differ by ${distance(first!, alone!)}`);
    assert.ok(distance(first!, initial) > 0.1, 'nothing was trained');
  });

  for (const [name, program] of Object.entries({ plain, everything, rectified })) {
    it(`comes to the same bits, in the bytes planned, where devices add the gradients of ${name}`, async () => {
      for (const worldSize of [1, 2, 4]) {
        const expected = await train(worldSize, { program });
        for (const bucketBytes of [64, 256, 4096]) {
          const drainEvery = bucketBytes === 256 ? 1 : 7;
          assert.deepEqual(await train(worldSize, { program, bucketBytes, drainEvery, adding: 'device' }), expected);
        }
      }
    });
  }
});

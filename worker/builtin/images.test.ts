import assert from 'node:assert/strict';
import alexnet from '../../test/bench/programs/alexnet.ts';
import vgg16 from '../../test/bench/programs/vgg16.ts';
import { buildTraining } from '../compile/build.ts';
import { initialState } from '../compile/testing/initial-state.ts';
import { openEngine } from '../engine/open.ts';
import { captureTraining } from '../graph/capture.ts';
import type { Node } from '../graph/graph.ts';
import { planStep } from '../memory/plan.ts';
import type { Batch, TrainingProgram } from '../program/define.ts';
import { loadBuiltin } from '../program/load.ts';
import { parseParameters } from '../program/parameters.ts';
import { withTf } from '../program/with-tf.ts';
import { singleRankReducer } from '../step/gradient-reducer.ts';
import { runTraining } from '../step/run.ts';
import resnet50 from './resnet50.ts';

interface Expected {
  name: string;
  program: TrainingProgram;
  trained: number;
  averaged: number;
  batchSize: number;
  /** Predicted peak, assuming that kernels allocate only their outputs and never work in place. */
  peakGiB: number;
  tiny: { imageSize: number; classes: number; width: number; learningRate: number };
}

const programs: Expected[] = [
  {
    name: 'alexnet',
    program: alexnet as TrainingProgram,
    trained: 61_100_840,
    averaged: 0,
    batchSize: 128,
    peakGiB: 0.955,
    tiny: { imageSize: 57, classes: 2, width: 1 / 8, learningRate: 0.002 },
  },
  {
    name: 'vgg16',
    program: vgg16 as TrainingProgram,
    trained: 138_357_544,
    averaged: 0,
    batchSize: 64,
    peakGiB: 5.045,
    tiny: { imageSize: 32, classes: 2, width: 1 / 8, learningRate: 0.005 },
  },
  {
    name: 'resnet50',
    program: resnet50 as TrainingProgram,
    trained: 25_557_032,
    averaged: 53_120,
    batchSize: 64,
    peakGiB: 5.263,
    tiny: { imageSize: 32, classes: 2, width: 1 / 8, learningRate: 0.02 },
  },
];

describe('programs with synthetic images @integration', () => {
  for (const { name, program, trained, averaged, batchSize, peakGiB, tiny } of programs) {
    it(`${name} has ${trained} parameters, and ${peakGiB} GiB at batch ${batchSize}`, async () => {
      const { graph, initial } = await captureTraining({
        program,
        parameters: parseParameters(program, {}),
        batchSize,
        seed: 1,
      });
      const count = (kind: string) =>
        graph.variables
          .filter((variable) => variable.kind === kind)
          .reduce((sum, { index }) => sum + initial[index]!.length, 0);
      assert.deepEqual([count('trained'), count('averaged')], [trained, averaged]);
      const nodeBytes = ({ outputs }: Node) => outputs.reduce((sum, id) => sum + graph.values[id]!.bytes, 0);
      const plan = planStep({ graph, nodeBytes, buckets: [], optimizerSlots: 1, recycling: true });
      assert.equal(Number((plan.peak.bytes / 2 ** 30).toFixed(3)), peakGiB);
    });

    it(`${name} learns small images on the wasm engine within the predicted memory`, async () => {
      const engine = await openEngine('wasm');
      const parameters = parseParameters(program, tiny);
      const training = await buildTraining({ program, parameters, batchSize: 8, seed: 3, recycling: true, engine });
      const losses: number[] = [];
      const warnings: string[] = [];
      const { measuredPeakBytes } = await runTraining({
        training,
        reducer: singleRankReducer(training),
        state: initialState(training),
        rank: 1, // only rank 0 takes snapshots
        worldSize: 1,
        steps: 16,
        checkpointEverySteps: 1000,
        clock: () => performance.now(),
        post: (message) => {
          if (message.kind !== 'step') return;
          losses.push(message.loss ?? Number.NaN);
          if (message.warning !== undefined) warnings.push(message.warning);
        },
        stopAfter: () => undefined,
      });
      assert.deepEqual(warnings, []);
      assert.equal(measuredPeakBytes, training.plan.peak.bytes);
      const mean = (from: number, to: number) => losses.slice(from, to).reduce((a, b) => a + b) / (to - from);
      assert.ok(mean(12, 16) < 0.8 * mean(0, 4), losses.join(', '));
    });
  }

  it('give each rank its shard of the same global batch, and resume at any step', async () => {
    const program = await loadBuiltin('resnet50');
    const parameters = parseParameters(program, { imageSize: 32, classes: 7 });
    const take = (rank: number, worldSize: number, batchSize: number, startStep: number, count: number) => {
      const batches = program.data(
        withTf({
          parameters,
          rank,
          globalBatchSize: worldSize * batchSize,
          worldSize,
          batchSize,
          seed: 3,
          startStep,
          startSample: startStep * worldSize * batchSize,
        }),
      ) as Iterable<Batch>;
      const taken: Batch[] = [];
      for (const batch of batches) if (taken.push(batch) === count) break;
      return taken;
    };
    const alone = take(0, 1, 80, 0, 3);
    const group = [0, 1, 2, 3].map((rank) => take(rank, 4, 20, 0, 3));
    alone.forEach(({ x, y }, step) => {
      const slices = group.map((rank) => rank[step]!);
      assert.deepEqual(
        slices.flatMap((slice) => [...(slice.y as Int32Array)]),
        [...(y as Int32Array)],
      );
      const joined = Buffer.concat(slices.map((slice) => bytesOf(slice)));
      assert.ok(joined.equals(bytesOf({ x })));
    });
    assert.deepEqual(take(0, 1, 80, 2, 1), alone.slice(2));
    const labels = alone[0]!.y as Int32Array;
    assert.ok(labels.some((label) => label !== labels[0]));
    assert.ok(!bytesOf(alone[0]!).equals(bytesOf(alone[1]!)));
  });
});

function bytesOf({ x }: Batch): Buffer {
  const { buffer, byteOffset, byteLength } = x as Float32Array;
  return Buffer.from(buffer, byteOffset, byteLength);
}

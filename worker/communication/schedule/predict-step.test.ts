import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { layerOperations } from '../testing/layer-operations.ts';
import type { AllReducePlan, LinkConstants } from '../types.ts';
import { planBuckets } from './buckets.ts';
import { withoutOverlap } from './comparison.ts';
import { allReduceSeconds } from './cost.ts';
import { planAllReduce } from './plan.ts';
import { type Layer, lowerBoundForLink, type Operation, predictUpdate } from './predict-step.ts';

const mib = 2 ** 20;
const seconds = fc.double({ min: 0, max: 0.1, noNaN: true });
const layersOf: fc.Arbitrary<Layer[]> = fc.array(
  fc.record({
    forwardSeconds: seconds,
    backwardSeconds: seconds,
    gradientBytes: fc.integer({ min: 1, max: 16 * mib }).map((elements) => 4 * elements),
  }),
  { minLength: 1, maxLength: 8 },
);
/** 10 Gbit/s. */
const wire = { alphaSeconds: 0, overheadSeconds: 0, betaSecondsPerByte: 0.8e-9, gammaSecondsPerByte: 0 };
const constants = { ...wire, alphaSeconds: 50e-6, overheadSeconds: 4e-6, gammaSecondsPerByte: 2e-10 };

function trainingOf(layers: readonly Layer[], bucketBytes = 4 * mib) {
  const variables = layers.map(({ gradientBytes }, index) => ({
    index,
    layer: index + 1,
    elements: gradientBytes / 4,
  }));
  const buckets = planBuckets(variables, { bucketBytes });
  return { layers, buckets, constants, order: 'Priority', algorithm: 'Auto', computeThreadBytes: 0 } as const;
}

function predictStep(layers: readonly Layer[], plan: AllReducePlan, link: LinkConstants, policy: string) {
  const operations = layerOperations(layers, plan);
  const order = policy === 'scheduled' ? 'Priority' : 'FIFO';
  return predictUpdate(policy === 'serial' ? withoutOverlap(operations) : operations, { ...plan, order }, link);
}

describe('predictUpdate', () => {
  it('never beats the lower bound under any policy', () => {
    const policies = fc.constantFrom('scheduled', 'fifo', 'serial');
    fc.assert(
      fc.property(layersOf, fc.integer({ min: 2, max: 1024 }), policies, (layers, worldSize, policy) => {
        const plan = planAllReduce({ ...trainingOf(layers), worldSize });
        const step = predictStep(layers, plan, constants, policy);
        assert.ok(step.seconds >= lowerBoundForLink(layers, plan, constants) * (1 - 1e-9));
      }),
    );
  });

  it('equals compute plus communication time without overlap', () => {
    fc.assert(
      fc.property(layersOf, fc.integer({ min: 2, max: 1024 }), (layers, worldSize) => {
        const plan = planAllReduce({ ...trainingOf(layers), worldSize });
        const computing = layers.reduce((sum, layer) => sum + layer.forwardSeconds + layer.backwardSeconds, 0);
        const communicating = plan.buckets.reduce(
          (sum, { collective, elements }) => sum + allReduceSeconds(collective, 4 * elements, plan, constants),
          0,
        );
        const step = predictStep(layers, plan, constants, 'serial');
        assert.ok(Math.abs(step.seconds - computing - communicating) < 1e-9 * (computing + communicating));
        assert.ok(Math.abs(step.waitedSeconds - communicating) < 1e-9 * (computing + communicating));
      }),
    );
  });

  it('prioritizes the buckets that the next forward pass needs first', () => {
    // Two ranks on a 1 MiB/s link. The last layer's gradients occupy it for 8 s.
    const layers = [
      { forwardSeconds: 5, backwardSeconds: 2, gradientBytes: mib },
      { forwardSeconds: 1, backwardSeconds: 1, gradientBytes: 8 * mib },
    ];
    const plan = planAllReduce({ ...trainingOf(layers), worldSize: 2 });
    const slow = { ...wire, betaSecondsPerByte: 1 / mib };
    // A 4 MiB slice cannot be preempted, so layer 1 starts at 5 s, after the first of layer 2's two slices.
    const scheduled = predictStep(layers, plan, slow, 'scheduled');
    assert.deepEqual(
      scheduled.buckets.map(({ bucket, readySeconds, startSeconds, endSeconds }) => [
        bucket.layer,
        readySeconds,
        startSeconds,
        endSeconds,
      ]),
      [
        [2, 1, 1, 10],
        [1, 3, 5, 6],
      ],
    );
    assert.deepEqual([scheduled.seconds, scheduled.waitedSeconds], [12, 3]);
    assert.equal(predictStep(layers, plan, slow, 'fifo').seconds, 16);
    assert.equal(predictStep(layers, plan, slow, 'serial').seconds, 18);
    assert.equal(lowerBoundForLink(layers, plan, slow), 11);
  });
});

describe('predictUpdate with two levels', () => {
  it('overlaps the levels, and serves each in order', () => {
    // A byte takes a second at either level, and each collective sends half of its buffer.
    const link = { ...wire, betaSecondsPerByte: 1, localBetaSecondsPerByte: 1 };
    const levels = ['betweenPods', 'betweenPods', 'withinPod'] as const;
    const buckets = levels.map((level, id) => {
      return { id, layer: 1, elements: 2, parts: [], phase: 'all-gather', level, shards: 2 } as const;
    });
    const plan = planAllReduce({ ...trainingOf([]), buckets, awaitsAll: true, worldSize: 4, ranksPerHost: 2 });
    const waitedFor = (bucket: number) => {
      const submits = buckets.map(({ id }): Operation => ({ kind: 'submit', bucket: id }));
      const rest: Operation = { kind: 'forward', layer: 1, seconds: 10 };
      return predictUpdate([...submits, { kind: 'await', bucket }, rest], plan, link).waitedSeconds;
    };
    assert.deepEqual([0, 1, 2].map(waitedFor), [4, 8, 4]);
  });
});

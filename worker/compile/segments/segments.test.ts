import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { computationOf } from '../../engine/engine.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { withGradientAccumulation } from '../../graph/accumulate.ts';
import { captureTraining } from '../../graph/capture.ts';
import { type Graph, inputsOf, type Node, type ValueId } from '../../graph/graph.ts';
import { definedBy, readsOf } from '../../memory/lifetimes.ts';
import { planMemory } from '../../memory/plan.ts';
import { arbitraryStep } from '../../memory/testing/arbitrary-graph.ts';
import type { TrainingProgram } from '../../program/define.ts';
import { loadBuiltin } from '../../program/load.ts';
import { parseParameters } from '../../program/parameters.ts';
import { plainStrategy } from '../strategy.ts';
import { type SegmentOptions, segmentTraining } from './segments.ts';

const sgd = { kind: 'sgd', learningRate: 1 } as const;
const allReduce = { worldSize: 2, gradientType: 'f32', maxBucketBytes: 128 } as const;
const inSegments = (forwardSegments: number) => ({ ...plainStrategy, forwardSegments });
const defaults: SegmentOptions = {
  strategy: plainStrategy,
  optimizer: sgd,
  precision: 'float32',
  recycling: true,
  allReduce: undefined,
};

const arbitrarySegments = fc
  .record({
    step: arbitraryStep,
    kernels: fc.array(fc.constantFrom('Conv3D', 'Add', 'Sum', 'Equal'), { minLength: 24, maxLength: 24 }),
    accumulates: fc.boolean(),
    options: fc.record({
      strategy: fc.integer({ min: 1, max: 8 }).map(inSegments),
      recycling: fc.boolean(),
      allReduce: fc.constantFrom(undefined, allReduce, { ...allReduce, gradientType: 'bf16' as const }),
      optimizer: fc.constantFrom(sgd, { ...sgd, clip: { globalNorm: 1 } }),
    }),
  })
  .map(({ step: { graph }, kernels, accumulates, options }) => {
    const nodes = graph.nodes.map((node) => (node.kernel === 'Any' ? { ...node, kernel: kernels[node.id]! } : node));
    const captured = accumulates ? withGradientAccumulation({ ...graph, nodes }) : { ...graph, nodes };
    const step = segmentTraining(captured, { ...defaults, ...options });
    return {
      ...step,
      plan: planMemory(step, { graph: step.graph, nodeBytes: () => 0, optimizerSlots: 0, ...options }),
    };
  });
type Segmented = typeof arbitrarySegments extends fc.Arbitrary<infer T> ? T : never;
const holds = (check: (step: Segmented) => void) => fc.assert(fc.property(arbitrarySegments, check), { numRuns: 300 });

const writesOf = (node: Node) => computationOf(node).updates.map(({ parameter }) => inputsOf(node)[parameter]!);

describe('segmentTraining', () => {
  it('reads only live values, and frees all that a step defines', () => {
    holds(({ graph, plan }) => {
      const resident = [...graph.variables, ...graph.constants, ...graph.residents!].map(({ value }) => value);
      for (const { events } of [plan.first, plan.steady, plan.drain, ...Object.values({ ...plan.accumulating })]) {
        const live = new Set(resident);
        for (const event of events) {
          assert.ok(readsOf(graph, event).every((id) => live.has(id)));
          for (const id of definedBy(graph, event)) live.add(id);
          if (event.kind === 'free') assert.ok(live.delete(event.value));
        }
        assert.equal(live.size, resident.length);
      }
    });
  });

  it('updates each variable once: after its last use, or with an all-reduce before its first use', () => {
    holds(({ graph, actions, buckets }) => {
      const nodes = actions.flatMap((action) => (action.kind === 'run' ? [graph.nodes[action.node]!] : []));
      for (const { value, kind } of graph.variables) {
        const users = nodes.filter((node) => inputsOf(node).includes(value));
        const isDeferred = buckets.length > 0 && kind !== 'accumulated';
        assert.deepEqual(
          users.filter((node) => writesOf(node).includes(value)),
          [users.at(isDeferred ? 0 : -1)],
        );
      }
    });
  });

  it('all-reduces every element once, and does not touch a gradient buffer meanwhile', () => {
    holds(({ graph, plan, buckets }) => {
      const inFlight = new Map<number, ValueId>();
      for (const event of [plan.first, plan.steady, plan.drain].flatMap(({ events }) => events)) {
        if (event.kind === 'markReady') inFlight.set(event.bucket, event.value);
        if (event.kind === 'await') assert.ok(inFlight.delete(event.bucket));
        if (event.kind === 'run') assert.ok(new Set(inFlight.values()).isDisjointFrom(new Set(readsOf(graph, event))));
      }
      assert.equal(inFlight.size, 0);
      for (const { index, shape, kind } of buckets.length === 0 ? [] : graph.variables) {
        const parts = buckets.flatMap((bucket) => bucket.parts).filter(({ variable }) => variable === index);
        const end = parts.reduce((next, { first, length }) => (first === next ? next + length : Number.NaN), 0);
        assert.equal(end, kind === 'accumulated' ? 0 : elementsOf(shape));
      }
    });
  });

  it('awaits the previous gradient of a weight that only the backward pass reads, before it packs the next', () => {
    const [x, weight, hidden, loss] = [0, 1, 2, 3];
    const node = (id: number, list: ValueId[], role: Node['role']): Node => {
      return { id, kernel: 'Conv3D', inputs: { list }, attrs: {}, outputs: [hidden + id], layer: 1, role };
    };
    const variable = { shape: [1], layer: 1, kind: 'trained' } as const;
    const captured: Graph = {
      values: [0, 1, 2, 3, 4, 5].map((id) => ({ id, shape: [1], dtype: 'float32', bytes: 4 })),
      nodes: [node(0, [x], 'forward'), node(1, [hidden], 'forward'), node(2, [x, weight], 'inputGradient')],
      variables: [
        { ...variable, index: 0, name: 'read', value: weight, localGradient: hidden },
        { ...variable, index: 1, name: 'unread', value: 5, localGradient: 4 },
      ],
      constants: [],
      randomInputs: [],
      feeds: [{ part: 'x', name: 'x', value: x }],
      loss,
      outputs: [],
      layerCount: 1,
    };
    const kinds = segmentTraining(captured, { ...defaults, strategy: inSegments(2), allReduce }).actions.map(
      ({ kind }) => kind,
    );
    assert.ok(kinds.lastIndexOf('await') < kinds.indexOf('markReady'), kinds.join());
  });
});

describe('segmentTraining of a network whose dense layers have most weights', () => {
  it('sends the gradient of each such layer before the next one is computed, from a buffer of its own', async () => {
    const program: TrainingProgram = {
      model: (tf) =>
        tf.sequential({
          layers: [
            tf.layers.conv2d({ inputShape: [64, 64, 3], filters: 32, kernelSize: 5, activation: 'relu' }),
            tf.layers.globalAveragePooling2d({}),
            ...[256, 32, 2].map((units) => tf.layers.dense({ units, activation: 'relu' })),
          ],
        }),
      loss: 'meanSquaredError',
      optimizer: () => sgd,
      data: () => [],
    };
    const { graph } = await captureTraining({ program, parameters: {}, batchSize: 8, seed: 1 });
    const options = { strategy: inSegments(8), allReduce: { ...allReduce, maxBucketBytes: 4 * 32 * 256 } };
    const { actions, buckets } = segmentTraining(graph, { ...defaults, ...options });
    const sent = actions.flatMap((action) => {
      if (action.kind === 'submit') return buckets[action.bucket]!.elements;
      return action.kind === 'run' ? 'run' : [];
    });
    assert.match(sent.join(' '), / 66 run 8192 32 run 8192 256 run /);
  });
});

describe('segmentTraining of a transformer', () => {
  let captured: Graph;
  before(async () => {
    const gpt2 = await loadBuiltin('gpt2');
    const sizes = { layers: 6, hiddenSize: 16, heads: 2, sequenceLength: 32, vocabularySize: 20 };
    const request = { program: gpt2, parameters: parseParameters(gpt2, sizes), batchSize: 4, seed: 1 };
    ({ graph: captured } = await captureTraining({ ...request, fusedAttention: true }));
  });
  const segment = (options: Partial<SegmentOptions> = {}) =>
    segmentTraining(captured, { ...defaults, strategy: inSegments(6), ...options });

  it('gives repeated blocks equal computations', () => {
    const texts = segment().graph.nodes.map((node) =>
      JSON.stringify(node.attrs, (key, value: unknown) => (key === 'origin' ? '' : value)),
    );
    assert.ok(texts.length >= 11 && new Set(texts).size <= 7, `${new Set(texts).size} of ${texts.length} differ`);
  });

  it('saves 14 hidden states per block: q, k, v, the attention, two residual sums, and four on each side of GELU', () => {
    const { nodes, values } = segment().graph;
    const hidden = 4 * 32 * 16;
    const sizes = nodes[2]!.outputs.map((id) => elementsOf(values[id]!.shape)).filter((size) => size >= hidden);
    assert.equal(
      sizes.reduce((sum, size) => sum + size),
      14 * hidden,
    );
  });

  it('overlaps the all-reduce with both passes, in priority order', () => {
    const { actions, graph } = segment({
      strategy: inSegments(3),
      allReduce: { ...allReduce, maxBucketBytes: 1 << 20 },
    });
    const labels = actions.flatMap((action) => {
      if (action.kind === 'run') return graph.nodes[action.node]!.role;
      return action.kind === 'await' || action.kind === 'submit' ? `${action.kind} ${action.bucket}` : [];
    });
    assert.match(
      labels.join(', '),
      /^await 0, update, forward, await 1, update, forward, await 2, .* submit 2, backward, submit 1, backward, submit 0$/,
    );
  });

  it('keeps statistics, the loss and the optimizer in float32 with bfloat16', () => {
    const { nodes } = segment({ precision: 'bfloat16' }).graph;
    const typesOf = (pattern: RegExp) =>
      new Set(
        nodes
          .map(computationOf)
          .flatMap(({ calls, values }) =>
            calls.filter(({ kernel }) => pattern.test(kernel)).map(({ outputs }) => values[outputs[0]!]!.type),
          ),
      );
    assert.deepEqual(typesOf(/MatMul|Attention/), new Set(['bf16']));
    assert.deepEqual(typesOf(/Mean|Sum|Rsqrt|Softmax|ApplyOptimizer/), new Set(['f32']));
  });
});

import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { Computation } from '../../../computation.ts';
import { gpuBlocking } from '../../../grouped-blocks.ts';
import { mapInputs } from '../../../kernel-call.ts';
import { openEngine } from '../../../open.ts';
import { generator } from '../../../random.ts';
import { elementsOf, type HostData } from '../../../tensor.ts';
import { testSettings } from '../../../testing/native-setup.ts';
import { referenceEngine } from '../../../testing/reference-engine.ts';
import { skipTest } from '../../../testing/skip.ts';
import type { PjrtClient } from '../../pjrt/client.ts';
import { assertClose, openTestClient, runComputation } from '../testing/run-cases.ts';

const tokens = 700;
const k = 2;
const numGroups = 5;
const inputs = 3;
const outputs = 4;

const shapes = {
  groups: [tokens, k],
  weights: [numGroups, outputs, inputs],
  x: [tokens, inputs],
  hidden: [tokens, k, outputs],
};
const [groups, weights, x, hidden] = [0, 1, 2, 3] as const;

/** A projection of the tokens and both of its gradients, which together have every mode of the kernels. */
const computation: Computation = {
  values: [...Object.values(shapes), shapes.hidden, shapes.x, shapes.weights].map((shape, id) => ({
    shape,
    type: id === groups ? 'i32' : 'f32',
  })),
  parameters: [groups, weights, x, hidden],
  calls: [
    {
      kernel: 'GroupedLinear',
      inputs: { x, weights, groups },
      attrs: { transposed: false, sums: false },
      outputs: [4],
    },
    {
      kernel: 'GroupedLinear',
      inputs: { x: hidden, weights, groups },
      attrs: { transposed: true, sums: true },
      outputs: [5],
    },
    { kernel: 'GroupedLinearGrad', inputs: { x, dy: hidden, groups }, attrs: { numGroups }, outputs: [6] },
  ],
  results: [4, 5, 6],
  updates: [],
};

const random = generator(1);
/** The group of each assignment. */
const routings: Record<string, (assignment: number) => number> = {
  'even groups': (at) => at % numGroups,
  'uneven groups': () => Math.floor(numGroups * random() ** 3),
  'groups without rows': (at) => 1 + 2 * (at % 2),
  'all rows in the first group': () => 0,
  'all rows in the last group': () => numGroups - 1,
};

function operandsFor(groupOf: (assignment: number) => number): HostData[] {
  const sample = (shape: number[]) => Float32Array.from({ length: elementsOf(shape) }, () => random() - 0.5);
  const routing = Int32Array.from({ length: tokens * k }, (_, at) => groupOf(at));
  return [routing, sample(shapes.weights), sample(shapes.x), sample(shapes.hidden)];
}

/** The three results by their definitions. */
function expectedOf(operands: readonly HostData[]): Float64Array[] {
  const [y, dx, dw] = [shapes.hidden, shapes.x, shapes.weights].map((shape) => new Float64Array(elementsOf(shape)));
  for (const [assignment, group] of operands[groups]!.entries()) {
    for (let output = 0; output < outputs; output++) {
      for (let input = 0; input < inputs; input++) {
        const inWeights = (group * outputs + output) * inputs + input;
        const inX = Math.floor(assignment / k) * inputs + input;
        const inY = assignment * outputs + output;
        y![inY]! += operands[weights]![inWeights]! * operands[x]![inX]!;
        dx![inX]! += operands[weights]![inWeights]! * operands[hidden]![inY]!;
        dw![inWeights]! += operands[x]![inX]! * operands[hidden]![inY]!;
      }
    }
  }
  return [y!, dx!, dw!];
}

describe('the blocks of a grouped matmul on a GPU', () => {
  it('hold every routing', () => {
    const sizes = fc.array(fc.oneof(fc.nat(40), fc.nat(3000)), { minLength: 1, maxLength: 40 });
    fc.assert(
      fc.property(sizes, (groupSizes) => {
        const rows = groupSizes.reduce((sum, size) => sum + size);
        fc.pre(rows > 0);
        const { blockRows, maxExtraBlocks } = gpuBlocking(rows, groupSizes.length);
        const extras = groupSizes.map((size) => Math.ceil(Math.max(0, size - blockRows) / blockRows));
        assert.ok(extras.reduce((sum, count) => sum + count) <= maxExtraBlocks);
      }),
      { numRuns: 2000 },
    );
  });
});

for (const name of ['wasm', 'cpu'] as const) {
  describe(`the grouped matmul of the ${name} engine`, () => {
    for (const [title, groupOf] of Object.entries(routings)) {
      it(`multiplies ${title}`, async () => {
        const engine = name === 'cpu' ? referenceEngine() : await openEngine(name);
        const operands = operandsFor(groupOf);
        const handles = Object.values(shapes).map((shape, id) =>
          engine.upload(operands[id]!, shape, id === groups ? 'int32' : 'float32'),
        );
        const expected = expectedOf(operands);
        for (const [at, call] of computation.calls.entries()) {
          const [result] = engine.run(
            call,
            mapInputs(call, (id) => handles[id]!),
          );
          assertClose(engine.read(result!), expected[at]!, 1e-5);
        }
        engine.dispose();
      });
    }
  });
}

describe(`the grouped matmul of XLA on the ${testSettings.device} @native`, function () {
  this.timeout(120_000);
  let client: PjrtClient | undefined;
  before(function () {
    client = openTestClient(this);
  });
  after(() => client?.dispose());

  for (const platform of ['cpu', 'cuda'] as const) {
    for (const [title, groupOf] of Object.entries(routings)) {
      it(`multiplies ${title} with the lowering for ${platform}`, () => {
        const operands = operandsFor(groupOf);
        const results = runComputation(client!, computation, operands, 'float32', platform).outputs;
        for (const [at, expected] of expectedOf(operands).entries()) assertClose(results[at]!.data, expected, 1e-5);
      });
    }
  }
});

describe('the grouped matmul of a mixture of experts in bfloat16 @gpu', function () {
  this.timeout(120_000);
  let client: PjrtClient | undefined;
  before(function () {
    // HAYATE_TEST_DEVICE=cpu is a dry run.
    if (process.env['HAYATE_TEST_DEVICE'] === undefined) return skipTest(this, 'HAYATE_TEST_DEVICE is not gpu');
    client = openTestClient(this);
  });
  after(() => client?.dispose());

  for (const [title, groupOf] of Object.entries(routings)) {
    it(`multiplies ${title}, with the same bits each time`, () => {
      const operands = operandsFor(groupOf);
      const run = () => runComputation(client!, computation, operands, 'bfloat16', 'cuda').outputs;
      const results = run();
      for (const [at, expected] of expectedOf(operands).entries()) assertClose(results[at]!.data, expected, 2e-2);
      assert.deepEqual(run(), results);
    });
  }
});

import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { Computation } from '../../../computation.ts';
import { maxTiles, tileRows } from '../../../grouped-blocks.ts';
import { generator } from '../../../random.ts';
import { elementsOf } from '../../../tensor.ts';
import { testSettings } from '../../../testing/native-setup.ts';
import { skipTest } from '../../../testing/skip.ts';
import type { PjrtClient } from '../../pjrt/client.ts';
import { interpretingClient } from '../testing/interpreting-client.ts';
import { openTestClient, runComputation } from '../testing/run-cases.ts';
import { interpret, roundToBfloat16 } from '../testing/triton-interpreter.ts';
import { productKernel } from '../triton/grouped-kernels.ts';
import { productTiles } from '../triton/grouped-tiles.ts';

const k = 2;
const numGroups = 4;

interface Widths {
  inputs: number;
  outputs: number;
  rank: number;
}

/** The sizes of the groups. Each list has an even sum. */
const routings: Record<string, number[]> = {
  'all rows in the first expert': [2 * tileRows + 2, 0, 0, 0],
  'all rows in the last expert': [0, 0, 0, tileRows],
  'empty experts, and groups one row above a tile': [tileRows + 1, 0, tileRows + 1, 0],
  'uneven groups': [1, tileRows, 37, tileRows - 2],
  'a single token': [0, 1, 0, 1],
};

function operandsOf(sizes: number[], { inputs, outputs, rank }: Widths) {
  const random = generator(1);
  const shuffled = sizes.flatMap((size, group) => Array.from({ length: size }, () => ({ group, key: random() })));
  const groups = Int32Array.from(
    shuffled.toSorted((a, b) => a.key - b.key),
    ({ group }) => group,
  );
  const tokens = groups.length / k;
  // Sums of small integers are exact in any order, so the results must be equal to the last bit.
  const sample = (...shape: number[]) => ({
    shape,
    data: Float32Array.from({ length: elementsOf(shape) }, () => Math.floor(7 * random()) - 3),
  });
  const matrices = (height: number, width: number) => {
    const { shape, data } = sample(numGroups, height, width);
    return { shape, data: data.map((value, at) => (sizes[Math.floor(at / (height * width))] ? value : Number.NaN)) };
  };
  return {
    groups: { shape: [tokens, k], data: groups },
    x: sample(tokens, inputs),
    dy: sample(tokens, k, outputs),
    reduced: sample(tokens, k, rank),
    weights: matrices(outputs, inputs),
    a: matrices(rank, inputs),
    b: matrices(outputs, rank),
  };
}

type Operands = ReturnType<typeof operandsOf>;
type Name = keyof Operands;

interface Matmul {
  inputs: Partial<Record<'x' | 'weights' | 'addedX' | 'addedWeights' | 'dy', Name>>;
  transposed?: boolean;
  sums?: boolean;
}

/** A projection with LoRA and its gradients, which together have every mode of the kernels. */
const matmuls: Matmul[] = [
  { inputs: { x: 'x', weights: 'a' } },
  { inputs: { x: 'x', weights: 'weights', addedX: 'reduced', addedWeights: 'b' } },
  { inputs: { x: 'dy', weights: 'b' }, transposed: true },
  { inputs: { x: 'dy', weights: 'weights', addedX: 'reduced', addedWeights: 'a' }, transposed: true, sums: true },
  { inputs: { x: 'x', dy: 'dy' } },
  { inputs: { x: 'x', dy: 'reduced' } },
  { inputs: { x: 'reduced', dy: 'dy' } },
];

/** Computes a matmul by its definition. */
function byLoops({ inputs, transposed, sums }: Matmul, operands: Operands): { shape: number[]; data: Float32Array } {
  const groups = operands.groups.data;
  const rowOf = (name: Name, assignment: number) => {
    const { shape, data } = operands[name];
    const row = shape.length === 2 ? Math.floor(assignment / k) : assignment;
    return data.subarray(row * shape.at(-1)!, (row + 1) * shape.at(-1)!);
  };
  if (inputs.dy !== undefined) {
    const shape = [numGroups, rowOf(inputs.dy, 0).length, rowOf(inputs.x!, 0).length];
    const data = new Float32Array(elementsOf(shape));
    for (const [assignment, group] of groups.entries()) {
      const x = rowOf(inputs.x!, assignment);
      let at = group * shape[1]! * shape[2]!;
      for (const dy of rowOf(inputs.dy, assignment)) for (const value of x) data[at++]! += dy * value;
    }
    return { shape, data: data.map(roundToBfloat16) };
  }
  const width = operands[inputs.weights!].shape[transposed ? 2 : 1]!;
  const shape = sums ? [groups.length / k, width] : [groups.length / k, k, width];
  const data = new Float32Array(elementsOf(shape));
  const terms = [[inputs.x!, inputs.weights!], ...(inputs.addedX ? [[inputs.addedX, inputs.addedWeights!]] : [])];
  for (const [assignment, group] of groups.entries()) {
    for (let output = 0; output < width; output++) {
      let sum = 0;
      for (const [rows, weights] of terms) {
        const x = rowOf(rows!, assignment);
        const matrices = operands[weights!].data;
        const first = group * width * x.length + output * (transposed ? 1 : x.length);
        for (let input = 0; input < x.length; input++)
          sum += x[input]! * matrices[first + input * (transposed ? width : 1)]!;
      }
      data[(sums ? Math.floor(assignment / k) : assignment) * width + output]! += roundToBfloat16(sum);
    }
  }
  return { shape, data };
}

function assertEqualsLoops(client: PjrtClient, operands: Operands): void {
  const names = Object.keys(operands) as Name[];
  const expected = matmuls.map((matmul) => byLoops(matmul, operands));
  const computation: Computation = {
    values: [...Object.values(operands), ...expected].map(({ shape }, id) => ({ shape, type: id ? 'f32' : 'i32' })),
    parameters: [...names.keys()],
    calls: matmuls.map(({ inputs, ...attrs }, at) => ({
      kernel: inputs.dy ? 'GroupedLinearGrad' : 'GroupedLinear',
      inputs: {
        groups: 0,
        ...Object.fromEntries(Object.entries(inputs).map(([to, name]) => [to, names.indexOf(name)])),
      },
      attrs: { ...attrs, numGroups, usesTriton: true },
      outputs: [names.length + at],
    })),
    results: matmuls.map((_, at) => names.length + at),
    updates: [],
  };
  const data = names.map((name) => operands[name].data);
  for (const [at, actual] of runComputation(client, computation, data, 'bfloat16').outputs.entries()) {
    const wanted = expected[at]!.data;
    const wrong = wanted.findIndex((value, index) => !Object.is(value + 0, actual.data[index]! + 0));
    assert.equal(wrong, -1, `matmul ${at} has ${actual.data[wrong]} instead of ${wanted[wrong]} at ${wrong}`);
  }
}

/** Makes the rows of a group's first assignment infinite. */
function withInfiniteRows(operands: Operands, group: number): Operands {
  const assignment = operands.groups.data.indexOf(group);
  for (const { shape, data } of [operands.dy, operands.reduced])
    data.fill(Infinity, assignment * shape[2]!, (assignment + 1) * shape[2]!);
  return operands;
}

describe('the tiles of the Triton kernels', () => {
  it('hold every routing', () => {
    const size = fc.oneof(fc.nat(2), fc.constant(tileRows + 1), fc.nat(3000));
    fc.assert(
      fc.property(fc.array(size, { minLength: 1, maxLength: 40 }), (sizes) => {
        const rows = sizes.reduce((sum, each) => sum + each);
        const needed = sizes.reduce((sum, each) => sum + Math.ceil(each / tileRows), 0);
        assert.ok(needed <= maxTiles(rows, sizes.length));
      }),
      { numRuns: 2000 },
    );
  });

  it('reach a row and a matrix beyond element 2³²', () => {
    const [features, far] = [16, 2 ** 28 + 1];
    const onlyFrom = (first: number) =>
      new Proxy([] as number[], { get: (_, index) => (Number(index) >= first ? 1 : undefined) });
    const tiles = productTiles(features, 1, 9);
    const { text } = productKernel(
      { terms: [{ features, assignmentsPerRow: 1 }], outputs: 1, transposed: false },
      tiles,
    );
    const beyond = onlyFrom(far * features);
    assert.deepEqual([...interpret(text, 1, [[0], [far, 0, 1], onlyFrom(0), beyond], 1)], [features]);
    assert.throws(() => interpret(text, 1, [[far], [0, 0, 1], beyond, onlyFrom(0)], 1), /element 268435457 of the/);
  });
});

const narrow: Widths = { inputs: 24, outputs: 40, rank: 4 };

describe('the Triton kernels in an interpreter @native', function () {
  this.timeout(120_000);
  let cpu: PjrtClient | undefined;
  before(function () {
    if (testSettings.device === 'gpu') return skipTest(this, 'the interpreter needs XLA for CPUs');
    cpu = openTestClient(this);
  });
  after(() => cpu?.dispose());

  for (const [title, sizes] of Object.entries(routings))
    it(`multiply ${title}`, () => assertEqualsLoops(interpretingClient(cpu!, 9), operandsOf(sizes, narrow)));

  for (const [computeCapability, widths] of [
    [9, { inputs: 67, outputs: 259, rank: 1 }],
    [8.9, { inputs: 131, outputs: 33, rank: 70 }],
    [8, { inputs: 128, outputs: 256, rank: 16 }],
  ] as const)
    it(`multiply ${JSON.stringify(widths)} in the tiles of compute capability ${computeCapability}`, () =>
      assertEqualsLoops(interpretingClient(cpu!, computeCapability), operandsOf([tileRows + 1, 0, 3, 0], widths)));

  it("keep one expert's infinity out of the results of the others", () =>
    assertEqualsLoops(interpretingClient(cpu!, 9), withInfiniteRows(operandsOf([1, 0, 3, 0], narrow), 2)));
});

describe('the Triton kernels for experts @gpu', function () {
  this.timeout(180_000);
  let client: PjrtClient | undefined;
  let opened: PjrtClient | undefined;
  before(function () {
    if (process.env['HAYATE_TEST_DEVICE'] === undefined) return skipTest(this, 'HAYATE_TEST_DEVICE is not gpu');
    opened = openTestClient(this);
    // HAYATE_TEST_DEVICE=cpu is a dry run.
    client = testSettings.device === 'gpu' ? opened : interpretingClient(opened, 9);
  });
  after(() => opened?.dispose());

  const wide = testSettings.device === 'gpu' ? { inputs: 512, outputs: 768, rank: 16 } : narrow;
  for (const [title, sizes] of Object.entries(routings))
    it(`multiply ${title}`, () => assertEqualsLoops(client!, operandsOf(sizes, wide)));

  for (const widths of [
    { inputs: 67, outputs: 259, rank: 1 },
    { inputs: 360, outputs: 704, rank: 8 },
    { inputs: 64, outputs: 264, rank: 72 },
  ])
    it(`multiply ${JSON.stringify(widths)}`, () =>
      assertEqualsLoops(client!, operandsOf([tileRows + 1, 0, 3, 2 * tileRows], widths)));

  it("keep one expert's infinity out of the results of the others", () =>
    assertEqualsLoops(client!, withInfiniteRows(operandsOf([1, 0, 3, 0], wide), 2)));
});

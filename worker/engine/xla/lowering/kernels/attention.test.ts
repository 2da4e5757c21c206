import assert from 'node:assert/strict';
import { splitAttention } from '../../../../compile/chunks/split-attention.ts';
import type { Computation, TensorType } from '../../../computation.ts';
import { generator } from '../../../random.ts';
import { elementsOf } from '../../../tensor.ts';
import { testSettings } from '../../../testing/native-setup.ts';
import { skipTest } from '../../../testing/skip.ts';
import type { PjrtClient } from '../../pjrt/client.ts';
import { lowerComputation, type Target } from '../lower.ts';
import { range } from '../stablehlo/ops.ts';
import { assertClose, openTestClient, runComputation, truncateToBfloat16 } from '../testing/run-cases.ts';

interface Problem {
  queries: number;
  keys: number;
  keyHeads: number;
  headSize: number;
  causal?: boolean;
  masked?: boolean;
  packed?: boolean;
  maxDocuments?: number;
  window?: number;
  sinks?: boolean;
  /** Latent attention pads smaller values with zeros. Default: `headSize`. */
  valueSize?: number;
}

const [batch, heads] = [4, 4];
const names = ['y', 'dq', 'dk', 'dv', 'dSinks'];

/** The samples have right padding, left padding, holes and no keys at all. */
const isAttended = (sample: number, key: number, keys: number) =>
  [key < keys / 2, key > 0.7 * keys, key % 3 !== 1, false][sample]!;

/** Each sample has documents of another length. */
const positionOf = (sample: number, query: number, queries: number) => query % Math.ceil(queries / (sample + 1) ** 2);

/** From q, k, v, dy, the mask or the positions, and the sinks to y and the gradients. */
function computationOf(problem: Problem): Computation {
  const { queries, keys, keyHeads, headSize, causal = false, masked, packed, window, maxDocuments, sinks } = problem;
  const q: TensorType = { shape: [batch, queries, heads, headSize], type: 'f32' };
  const k: TensorType = { shape: [batch, keys, keyHeads, headSize], type: 'f32' };
  const inputs = {
    q: 0,
    k: 1,
    v: 2,
    ...(masked && { mask: 4 }),
    ...(packed && { positions: 4 }),
    ...(sinks && { sinks: 10 }),
  };
  const ofHeads: TensorType = { shape: [heads], type: 'f32' };
  const gradients = sinks ? [7, 8, 9, 11] : [7, 8, 9];
  const attrs = { causal, scale: headSize ** -0.5, ...(window && { window }), maxDocuments };
  return {
    values: [
      q,
      k,
      k,
      q,
      { shape: [batch, keys], type: packed ? 'i32' : 'i1' },
      q,
      { shape: [batch, heads, queries], type: 'f32' },
      q,
      k,
      k,
      ofHeads,
      ofHeads,
    ],
    parameters: [...range(5), 10],
    calls: [
      { kernel: 'Attention', inputs, attrs, outputs: [5, 6] },
      { kernel: 'AttentionGrad', inputs: { ...inputs, y: 5, logSumExp: 6, dy: 3 }, attrs, outputs: gradients },
    ],
    results: [5, ...gradients],
    updates: [],
  };
}

function operandsOf(problem: Problem): Float32Array[] {
  const random = generator(3);
  const sample = ({ shape }: TensorType) => Float32Array.from({ length: elementsOf(shape) }, () => 3 * random() - 1.5);
  const { headSize, valueSize = headSize } = problem;
  const [q, k, ...ofValues] = computationOf(problem).values.slice(0, 4).map(sample).map(truncateToBfloat16);
  return [q!, k!, ...ofValues.map((values) => values.map((value, at) => (at % headSize < valueSize ? value : 0)))];
}

/** The sinks take from almost none to most of the probability. */
const sinkLogits = [-2, 0.5, 3, 6];

function run(
  client: PjrtClient,
  problem: Problem,
  precision: Target['precision'],
  computation = computationOf(problem),
  lowerFor = client.platform,
) {
  const mask = range(batch).flatMap((sample) =>
    range(problem.keys).map((key) => isAttended(sample, key, problem.keys)),
  );
  const positions = range(batch).flatMap((sample) =>
    range(problem.keys).map((at) => positionOf(sample, at, problem.keys)),
  );
  return runComputation(
    client,
    computation,
    [
      ...operandsOf(problem),
      problem.packed ? Int32Array.from(positions) : Uint8Array.from(mask, Number),
      Float32Array.from(sinkLogits),
    ],
    precision,
    lowerFor,
  );
}

const total = (terms: number[]) => terms.reduce((a, b) => a + b, 0);

function formula(
  { queries, keys, keyHeads, headSize, causal, masked, packed, window = Infinity }: Problem,
  [q, k, v, sinks]: number[][],
): number[] {
  return range(batch * queries * heads).flatMap((row) => {
    const [sample, query, head] = [Math.floor(row / heads / queries), Math.floor(row / heads) % queries, row % heads];
    const offsets = range(keys)
      .filter((key) => (!causal || key <= query) && (!masked || isAttended(sample, key, keys)))
      .filter((key) => !packed || key >= query - positionOf(sample, query, queries))
      .filter((key) => !packed || key - positionOf(sample, key, keys) <= query)
      .filter((key) => key > query - window)
      .map((key) => ((sample * keys + key) * keyHeads + Math.floor(head / (heads / keyHeads))) * headSize);
    const scores = offsets.map((at) => total(range(headSize).map((d) => q![row * headSize + d]! * k![at + d]!)));
    const weights = scores.map((score) => Math.exp(score / Math.sqrt(headSize)));
    const denominator = total(weights) + Math.exp(sinks?.[head] ?? -Infinity);
    return range(headSize).map((d) => total(offsets.map((at, i) => (v![at + d]! * weights[i]!) / denominator)));
  });
}

/** y, and its gradients by finite differences in float64. */
function reference(problem: Problem): number[][] {
  const [q, k, v, dys] = operandsOf(problem).map((values) => [...values]);
  const operands = [q!, k!, v!, ...(problem.sinks ? [sinkLogits] : [])];
  const y = formula(problem, operands);
  const step = 1e-7;
  const gradients = operands.map((values, which) =>
    values.map((value, at) => {
      const moved = formula(problem, operands.with(which, values.with(at, value + step)));
      return total(dys!.map((dy, i) => dy * (moved[i]! - y[i]!))) / step;
    }),
  );
  return [y, ...gradients];
}

describe('the choice of an attention kernel', () => {
  const hopper: Target = { platform: 'cuda', precision: 'bfloat16', computeCapability: 9 };
  const problem = { queries: 16, keys: 24, keyHeads: 2, headSize: 64 };

  it('is cuDNN for bfloat16 on a GPU, with a mask as a bias for every query', () => {
    const { text, notes } = lowerComputation(computationOf({ ...problem, masked: true }), hopper);
    assert.match(text, /"__cudnn\$fmhaScaleBiasSoftmax".*tensor<4x1x16x24xbf16>/);
    assert.match(text, /"__cudnn\$fmhaScaleBiasSoftmaxBackward".*tensor<4x1x16x24xbf16>/);
    assert.deepEqual(notes, []);
  });

  it('is the same cuDNN call for packed documents as for a mask', () => {
    const calls = (change: Partial<Problem>) => {
      const { text, notes } = lowerComputation(
        computationOf({ ...problem, keys: 16, causal: true, ...change }),
        hopper,
      );
      assert.deepEqual(notes, []);
      return text.match(/call_target_name.*/g);
    };
    assert.equal(calls({ packed: true })?.length, 2);
    assert.deepEqual(calls({ packed: true }), calls({ masked: true }));
  });

  it("is cuDNN's sliding window, unless a bias can hold the window", () => {
    const windowed = { ...problem, keys: 16, causal: true, window: 5 };
    const { text } = lowerComputation(computationOf(windowed), hopper);
    assert.equal(text.match(/fmhaSoftmax.*sliding_window_length\\":5/g)?.length, 2);
    const packed = lowerComputation(computationOf({ ...windowed, packed: true }), hopper).text;
    assert.equal(packed.match(/fmhaScaleBiasSoftmax/g)?.length, 2);
    assert.doesNotMatch(packed, /sliding_window_length/);
  });

  // The expected values are from dot_product_attention of JAX 0.11.2, lowered for CUDA with q_offsets and kv_offsets.
  it("is cuDNN's offsets for a bounded number of documents, in the call that JAX emits", () => {
    const bounded = computationOf({ ...problem, keys: 16, causal: true, window: 5, packed: true, maxDocuments: 3 });
    const calls = lowerComputation(bounded, hopper).text.match(/call_target_name.*/g)!;
    const [qkv, documents] = ['4x16x4x64xbf16 4x16x2x64xbf16 4x16x2x64xbf16', '4x3xi32 4x3xi32 4x4xi32 4x4xi32'];
    assert.deepEqual(
      calls.map((call) => call.match(/__cudnn\$\w+|->|(?<=tensor<)\w+(?<!index)(?=>)/g)!.join(' ')),
      [
        `__cudnn$fmhaSoftmax ${qkv} ${documents} -> 4x4x16x64xbf16 12x4x16xf32 0xui8`,
        `__cudnn$fmhaSoftmaxBackward ${qkv} 12x4x16xf32 4x16x4x64xbf16 4x16x4x64xbf16 ${documents} -> 4x4x16x64xbf16 4x2x16x64xbf16 4x2x16x64xbf16 0xui8`,
      ],
    );
    for (const call of calls) {
      const config = JSON.parse(JSON.parse(/backend_config = (".*"),/.exec(call)![1]!)).cudnn_fmha_backend_config;
      assert.partialDeepStrictEqual(config, {
        mask_type: 'PADDING_CAUSAL',
        max_seg_per_batch: 3,
        sliding_window_length: 5,
        intermediate_tensor_shape: { dimensions: [4, 4, 16, 16] },
      });
    }
    for (const change of [{ computeCapability: 8.9 }, { deterministic: true }])
      assert.equal(lowerComputation(bounded, { ...hopper, ...change }).text.match(/fmhaScaleBias/g)?.length, 2);
  });

  it('is the same cuDNN call with sinks as without them', () => {
    const calls = (sinks: boolean) =>
      lowerComputation(computationOf({ ...problem, sinks }), hopper).text.match(/call_target_name.*/g);
    assert.equal(calls(true)?.length, 2);
    assert.deepEqual(calls(true), calls(false));
  });

  const fallbacks: [Partial<Problem & Target>, RegExp][] = [
    [{ headSize: 20 }, /multiple of 8 and at most 256, but is 20/],
    [{ headSize: 160, computeCapability: 8 }, /at most 128/],
    [{ headSize: 256, computeCapability: 10 }, /at most 128/],
    [{ headSize: 256, computeCapability: 12 }, /at most 128/],
    [{ queries: 32, causal: true, window: 4 }, /as many keys as queries/],
    [{ keys: 25, masked: true, computeCapability: 8 }, /must be even, but are 16 and 25/],
    [{ keys: 64, masked: true }, /NaN for the sequence length 64/],
    [{ queries: 192, keys: 192, causal: true, packed: true }, /NaN for the sequence length 192/],
    [{ cudnnRefusal: 'no engine' }, /cuDNN refused it: no engine/],
    [{ queries: 1 }, /more than one query/],
    [{ precision: 'tf32' }, /BFloat16/],
    [{ computeCapability: 7.5 }, /this GPU has 7.5/],
    [{ platform: 'cpu' }, /^$/],
  ];
  for (const [change, note] of fallbacks) {
    it(`is plain ops for ${JSON.stringify(change)}`, () => {
      const { text, notes } = lowerComputation(computationOf({ ...problem, ...change }), { ...hopper, ...change });
      assert.doesNotMatch(text, /custom_call/);
      assert.match(notes.join(), note);
    });
  }
});

describe('a mask for cuDNN', () => {
  const hopper = { platform: 'cuda', precision: 'bfloat16', computeCapability: 9, deterministic: false } as const;
  const long = { queries: 32_768, keys: 32_768, keyHeads: 2, headSize: 64 };

  /** The elements of the mask in each of cuDNN's calls. */
  function maskSizes(problem: Problem, headGroups = 1): number[] {
    const { text, notes } = lowerComputation(splitAttention(computationOf(problem), headGroups, 1, hopper), hopper);
    assert.deepEqual(notes, []);
    const masks = text.matchAll(/fmhaScaleBias.*tensor<4x1x(\d+)x(\d{4,})xbf16>/g);
    return [...masks].map(([, queries, keys]) => batch * Number(queries) * Number(keys));
  }

  for (const variant of [
    { masked: true },
    { masked: true, causal: true, window: 100 },
    { masked: true, queries: 4096, keys: 262_144 },
    { packed: true },
    { packed: true, causal: true },
  ])
    it(`is built in blocks if it has more than 2³¹ elements, with ${JSON.stringify(variant)}`, () => {
      for (const headGroups of [1, 4])
        assert.deepEqual(maskSizes({ ...long, ...variant }, headGroups), [2 ** 30, 2 ** 30]);
    });

  it('stays whole up to 2³¹ elements, as does attention without a mask', () => {
    assert.deepEqual(maskSizes({ ...long, masked: true, queries: 16_384 }), [2 ** 31, 2 ** 31]);
    const unmasked = computationOf({ ...long, causal: true });
    assert.equal(splitAttention(unmasked, 1, 1, hopper), unmasked);
  });
});

describe('plain attention @native', () => {
  let client: PjrtClient;
  before(function () {
    client = openTestClient(this);
  });
  after(() => client?.dispose());

  for (const problem of [
    { queries: 3, keys: 5, keyHeads: 4, headSize: 2, causal: true },
    { queries: 3, keys: 5, keyHeads: 1, headSize: 2, masked: true },
    { queries: 5, keys: 4, keyHeads: 2, headSize: 2, causal: true, masked: true },
    { queries: 5, keys: 5, keyHeads: 2, headSize: 2, causal: true, packed: true },
    { queries: 5, keys: 5, keyHeads: 2, headSize: 2, packed: true },
    { queries: 5, keys: 5, keyHeads: 2, headSize: 2, causal: true, window: 3 },
    { queries: 5, keys: 5, keyHeads: 2, headSize: 2, causal: true, window: 3, packed: true },
    { queries: 5, keys: 5, keyHeads: 2, headSize: 2, causal: true, window: 2, masked: true },
    { queries: 5, keys: 5, keyHeads: 2, headSize: 2, causal: true, window: 3, packed: true, sinks: true },
    { queries: 3, keys: 5, keyHeads: 1, headSize: 2, masked: true, sinks: true },
  ]) {
    it(`matches the formula and its finite differences for ${JSON.stringify(problem)}`, () => {
      const expected = reference(problem);
      for (const precision of ['float32', 'bfloat16'] as const) {
        const { outputs } = run(client, problem, precision);
        expected.forEach((values, at) =>
          assertClose(outputs[at]!.data, values, precision === 'float32' ? 1e-5 : 2e-2, names[at]),
        );
      }
    }).timeout(120_000);
  }

  for (const variant of [
    { masked: true, sinks: true },
    { masked: true, causal: true },
    { masked: true, causal: true, queries: 9 },
    { masked: true, causal: true, window: 2 },
    { packed: true },
    { packed: true, causal: true, window: 3 },
  ]) {
    it(`matches the formula in blocks of queries, with ${JSON.stringify(variant)}`, () => {
      const problem = { queries: 7, keys: 7, keyHeads: 2, headSize: 2, ...variant };
      const inBlocks = splitAttention(computationOf(problem), 1, 4);
      assert.ok(inBlocks.calls.every(({ kernel }) => !kernel.startsWith('Attention')));
      const { outputs } = run(client, problem, 'float32', inBlocks);
      reference(problem).forEach((values, at) => assertClose(outputs[at]!.data, values, 1e-5, names[at]));
    }).timeout(120_000);
  }

  it('gives the same in blocks of queries as in the tiles of packed rows', () => {
    const problem = { queries: 300, keys: 300, keyHeads: 2, headSize: 2, packed: true };
    const inBlocks = run(client, problem, 'float32', splitAttention(computationOf(problem), 1, 2));
    const inTiles = run(client, problem, 'float32');
    inTiles.outputs.forEach(({ data }, at) => assertClose(inBlocks.outputs[at]!.data, data, 1e-5, names[at]));
  }).timeout(120_000);

  // The tests above compare the lowering for a whole batch, which GPUs always get, with the formula.
  for (const variant of [
    { masked: true, sinks: true },
    { causal: true, packed: true, window: 100 },
  ]) {
    it(`gives the same for one large sample after another as for their batch, with ${JSON.stringify(variant)}`, () => {
      const problem = { queries: 512, keys: 512, keyHeads: 2, headSize: 2, ...variant };
      const computation = computationOf(problem);
      const loops = (platform: Target['platform']) =>
        lowerComputation(computation, { platform, precision: 'float32', computeCapability: 0 }).text.match(/\.while/g);
      assert.deepEqual([loops('cpu')?.length, loops('cuda')], [2, null]);
      const looped = run(client, problem, 'float32', computation, 'cpu');
      const whole = run(client, problem, 'float32', computation, 'cuda');
      whole.outputs.forEach(({ data }, at) => assertClose(looped.outputs[at]!.data, data, 1e-5, names[at]));
    }).timeout(120_000);
  }

  // The rows have from 13 to 200 tokens, so they share tiles and span several. The last tile is not full.
  it('visits the tiles of packed rows, and gives what the formula gives along a random direction', () => {
    const problem = { queries: 200, keys: 200, keyHeads: 2, headSize: 2, packed: true };
    const [q, k, v, dy] = operandsOf(problem).map((values) => [...values]);
    const operands = [q!, k!, v!];
    const [y, ...gradients] = run(client, problem, 'float32').outputs.map(({ data }) => data);
    const expected = formula(problem, operands);
    assertClose(y!, expected, 1e-5, 'y');
    const random = generator(5);
    const step = 1e-7;
    for (const [which, values] of operands.entries()) {
      const direction = values.map(() => random() - 0.5);
      const moved = formula(
        problem,
        operands.with(
          which,
          values.map((value, at) => value + step * direction[at]!),
        ),
      );
      const slope = total(dy!.map((each, at) => each * (moved[at]! - expected[at]!))) / step;
      const actual = total(direction.map((each, at) => each * gradients[which]![at]!));
      assert.ok(Math.abs(actual - slope) < 1e-4, `${names[which + 1]} gives ${actual}, and not ${slope}`);
    }
  }).timeout(120_000);
});

describe('cuDNN attention @gpu', () => {
  let client: PjrtClient;
  before(function () {
    if (testSettings.device !== 'gpu') skipTest(this, 'HAYATE_TEST_DEVICE is not gpu');
    client = openTestClient(this);
  });
  after(() => client?.dispose());

  for (const problem of [
    { queries: 197, keys: 197, keyHeads: 4, headSize: 64 },
    { queries: 50, keys: 77, keyHeads: 2, headSize: 128, causal: true },
    { queries: 197, keys: 197, keyHeads: 1, headSize: 80, masked: true },
    { queries: 512, keys: 512, keyHeads: 2, headSize: 64, causal: true, masked: true },
    { queries: 512, keys: 512, keyHeads: 2, headSize: 64, causal: true, packed: true },
    { queries: 512, keys: 512, keyHeads: 4, headSize: 64, packed: true },
    { queries: 512, keys: 512, keyHeads: 1, headSize: 256, causal: true, window: 5 },
    { queries: 512, keys: 512, keyHeads: 2, headSize: 64, causal: true, window: 100, packed: true },
    { queries: 512, keys: 512, keyHeads: 4, headSize: 64, causal: true, packed: true, maxDocuments: 16 },
    { queries: 200, keys: 200, keyHeads: 2, headSize: 128, causal: true, packed: true, maxDocuments: 8 },
    { queries: 512, keys: 512, keyHeads: 1, headSize: 256, causal: true, window: 100, packed: true, maxDocuments: 9 },
    { queries: 17, keys: 17, keyHeads: 2, headSize: 64, causal: true, packed: true, maxDocuments: 9 },
    { queries: 16, keys: 16, keyHeads: 4, headSize: 20, causal: true },
  ]) {
    it(`matches plain attention in float32 for ${JSON.stringify(problem)}`, () => {
      const [fused, plain] = [run(client, problem, 'bfloat16'), run(client, problem, 'float32')];
      assert.equal(fused.notes.length, problem.headSize === 20 ? 1 : 0);
      plain.outputs.forEach(({ data }, at) => assertClose(fused.outputs[at]!.data, data, 2e-2, names[at]));
    }).timeout(120_000);
  }

  // cuDNN may refuse only the backward pass.
  it('gives plain attention the statistics for its gradient', () => {
    const problem = {
      queries: 128,
      keys: 128,
      keyHeads: 2,
      headSize: 64,
      causal: true,
      packed: true,
      maxDocuments: 16,
    };
    const fused = computationOf(problem);
    const mixed = { ...fused, calls: fused.calls.with(1, { ...fused.calls[1]!, isFloat32: true }) };
    const [actual, plain] = [run(client, problem, 'bfloat16', mixed), run(client, problem, 'float32')];
    assert.equal(actual.notes.length, 1);
    plain.outputs.forEach(({ data }, at) => assertClose(actual.outputs[at]!.data, data, 2e-2, names[at]));
  }).timeout(120_000);

  it('gives NaN for more documents than its offsets hold', function () {
    if (client.computeCapability < 9) skipTest(this, 'offsets need a Hopper GPU');
    const problem = { queries: 64, keys: 64, keyHeads: 4, headSize: 64, causal: true, packed: true, maxDocuments: 2 };
    assert.ok(Number.isNaN(run(client, problem, 'bfloat16').outputs[0]!.data[0]));
  }).timeout(120_000);
});

describe('sinks and latent attention on cuDNN @gpu', () => {
  let client: PjrtClient;
  before(function () {
    if (testSettings.device !== 'gpu') skipTest(this, 'HAYATE_TEST_DEVICE is not gpu');
    client = openTestClient(this);
  });
  after(() => client?.dispose());

  const causal = { queries: 512, keys: 512, causal: true };
  const packed = { packed: true, maxDocuments: 16 };
  const withSinks = { ...causal, keyHeads: 2, headSize: 64, sinks: true };
  for (const problem of [
    withSinks,
    { ...withSinks, window: 128, ...packed },
    { ...withSinks, window: 128, packed: true },
    // The heads of DeepSeek-V3 and of GLM-4.7-Flash.
    { ...causal, keyHeads: 4, headSize: 192, valueSize: 128, ...packed },
    { ...causal, keyHeads: 4, headSize: 256, ...packed },
  ]) {
    it(`match plain attention in float32 for ${JSON.stringify(problem)}`, () => {
      const fused = run(client, problem, 'bfloat16');
      const plain = run(client, problem, 'float32');
      const isFused = problem.headSize <= 128 || Math.floor(client.computeCapability) === 9;
      assert.equal(fused.notes.length, isFused ? 0 : 1);
      plain.outputs.forEach(({ data }, at) => assertClose(fused.outputs[at]!.data, data, 2e-2, names[at]));
    }).timeout(120_000);
  }
});

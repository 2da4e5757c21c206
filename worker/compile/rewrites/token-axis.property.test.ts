import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { chunkedKernel } from '../../engine/chunked.ts';
import { computationOf, type EngineSettings } from '../../engine/engine.ts';
import { generator } from '../../engine/random.ts';
import { openTestEngine } from '../../engine/testing/test-engines.ts';
import { fromConfig } from '../../models/hugging-face/build-model.ts';
import { defineTraining } from '../../program/define.ts';
import { trainSingleRank } from '../../step/testing/train-single-rank.ts';
import { type BuildRequest, buildTraining, type CompiledTraining } from '../build.ts';

/*
 * skip-padding.ts and the chunks of rows recognize the tokens of a pass by the size of an axis. These tests give other
 * axes that size too. The reference trains on padded rows with an eager engine, which runs neither rewrite.
 */

const tokens = 48;
const usualSizes = { rows: 6, length: 16, width: 12, heads: 2, mlp: 20, vocabulary: 29, types: 2, labels: 3, rank: 5 };
type Sizes = typeof usualSizes;

/** Each entry makes one more axis as long as the tokens of a pass. */
const coincidences = {
  'the rows of the batch': { rows: tokens },
  'the rows of the batch times the heads': { rows: tokens / 2 },
  'the length of a row': { length: tokens },
  'the width': { width: tokens },
  'the merged queries, keys and values': { width: tokens / 3 },
  'the size of a head': { width: 2 * tokens },
  'the heads': { width: 2 * tokens, heads: tokens },
  "the MLP's width": { mlp: tokens },
  'the vocabulary': { vocabulary: tokens },
  'the token types': { types: tokens },
  'the labels': { labels: tokens },
  "LoRA's rank": { rank: tokens },
  'the merged ranks': { rank: tokens / 3 },
} satisfies Record<string, Partial<Sizes>>;

interface Job {
  family: 'bert' | 'llama';
  sizes: Sizes;
  hasLora: boolean;
  precision: EngineSettings['precision'];
  /** With one chunk, the matmuls of an encoder skip the unused end of a pass. */
  rowChunks: number;
}

function programOf({ family, sizes, hasLora }: Job, packs: boolean) {
  const { rows, length, width, vocabulary } = sizes;
  const { build } = fromConfig({
    model_type: family,
    vocab_size: vocabulary,
    hidden_size: width,
    intermediate_size: sizes.mlp,
    num_hidden_layers: 2,
    num_attention_heads: sizes.heads,
    max_position_embeddings: tokens,
    initializer_range: width ** -0.5,
    ...(family === 'bert' && { type_vocab_size: sizes.types, hidden_dropout_prob: 0 }),
  });
  const getItem = (index: number) => {
    const random = generator(index);
    const used = family === 'bert' ? 1 + ((7 * index) % 13) : length;
    const padded = (value: () => number) => Int32Array.from({ length }, (_, at) => (at < used ? value() : 0));
    const input_ids = padded(() => vocabulary * random());
    if (family === 'llama') return { x: input_ids, y: padded(() => vocabulary * random()) };
    const x = { input_ids, attention_mask: padded(() => 1), token_type_ids: padded(() => sizes.types * random()) };
    return { x, y: Int32Array.of(index % sizes.labels) };
  };
  // These lengths make the planner choose a pass of `tokens` tokens. The real rows fill only a part of it.
  const planned = { text: packs ? { rowLengths: { lengths: [tokens / rows], sequenceLength: length } } : {} };
  const options = {
    sequenceLength: length,
    attentionDropout: 0,
    ...(family === 'bert' && { labels: Array.from({ length: sizes.labels }, (_, at) => `class ${at}`) }),
    ...(hasLora && { lora: { rank: sizes.rank, alpha: sizes.rank, dropout: 0, targetModules: 'all-linear' as const } }),
  };
  return defineTraining({
    model: (tf) => build(tf, options),
    loss: 'sparseSoftmaxCrossEntropy',
    optimizer: () => ({ kind: 'sgd', learningRate: 0.02 }),
    data: () => ({ numSamples: 2 * rows, getItem, planned }),
  });
}

/** Returns each weight's change, which is the sum of its gradients. A second step gives LoRA's first matrices one. */
async function changesOf(training: CompiledTraining): Promise<Map<string, Float32Array>> {
  const before = (await trainSingleRank(training, { steps: 0 })).finished.state.tensors;
  const after = (await trainSingleRank(training, { steps: 2 })).finished.state.tensors;
  return new Map(after.map(({ name, data }, at) => [name, data.map((value, i) => value - before[at]!.data[i]!)]));
}

const normOf = (values: Float32Array) => Math.sqrt(values.reduce((sum, value) => sum + value * value, 0));

async function assertSameGradients(job: Job): Promise<void> {
  const { family, sizes, precision, rowChunks } = job;
  const isEncoder = family === 'bert';
  const batchSize = isEncoder ? sizes.rows : tokens / sizes.length;
  const request = { parameters: {}, batchSize, seed: 0, recycling: true, singleRank: true };
  const fixed: BuildRequest['fixed'] = { rowChunks, lossChunks: isEncoder ? 1 : rowChunks };
  const [xla, wasm] = [await openTestEngine('xla', { precision }), await openTestEngine('wasm')];
  try {
    const training = await buildTraining({ ...request, program: programOf(job, isEncoder), engine: xla, fixed });
    const { samples, length } = training.rowPacking?.shape ?? { samples: batchSize, length: sizes.length };
    assert.equal(samples * length, tokens);
    const calls = training.graph.nodes.flatMap((node) => computationOf(node).calls);
    const isRewritten = calls.some(({ kernel, inputs }) => kernel === chunkedKernel || 'usedRows' in inputs);
    assert.equal(isRewritten, rowChunks > 1 || sizes.rows !== tokens);

    const actual = await changesOf(training);
    const expected = await changesOf(await buildTraining({ ...request, program: programOf(job, false), engine: wasm }));
    // Some gradients, such as that of the keys' bias, are 0 but for rounding.
    const floor = 1e-3 * Math.max(...expected.values().map(normOf));
    const tolerance = precision === 'bfloat16' ? 0.1 : 2e-3;
    for (const [name, change] of expected) {
      const difference = actual.get(name)!.map((value, at) => value - change[at]!);
      const error = normOf(difference) / Math.max(floor, normOf(change));
      assert.ok(error < tolerance, `the gradient of ${name} is off by ${error}`);
    }
  } finally {
    xla.dispose();
  }
}

const sizesWith = (changes: readonly Partial<Sizes>[]): Sizes => Object.assign({ ...usualSizes }, ...changes);

const jobs = fc
  .record<Job>({
    family: fc.constantFrom('bert', 'bert', 'llama'),
    sizes: fc.subarray(Object.values<Partial<Sizes>>(coincidences), { minLength: 1 }).map(sizesWith),
    hasLora: fc.boolean(),
    precision: fc.constantFrom('float32', 'bfloat16'),
    rowChunks: fc.constantFrom(1, 1, 3),
  })
  .filter(({ family, rowChunks }) => family === 'bert' || rowChunks > 1);

describe('an axis that is as long as the tokens of a pass @native', function () {
  this.timeout(1_800_000);
  const nearlyAll = sizesWith([{ width: tokens, mlp: tokens, vocabulary: tokens, labels: tokens, rank: tokens }]);

  it('changes no gradient of LoRA in bfloat16, whose passes skip their ends', async () => {
    await assertSameGradients({ family: 'bert', sizes: nearlyAll, hasLora: true, precision: 'bfloat16', rowChunks: 1 });
  });

  it('changes no gradient of random jobs @slow', async () => {
    await fc.assert(fc.asyncProperty(jobs, assertSameGradients), { seed: 1, numRuns: 4, endOnFailure: true });
  });

  for (const [name, changes] of Object.entries(coincidences))
    it(`changes no gradient if it is ${name} @long`, async () => {
      const job = { sizes: sizesWith([changes]), precision: 'float32' } as const;
      for (const hasLora of [false, true]) {
        await assertSameGradients({ ...job, hasLora, family: 'bert', rowChunks: 1 });
        await assertSameGradients({ ...job, hasLora, family: hasLora ? 'bert' : 'llama', rowChunks: 3 });
      }
    });
});

import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { type BuildRequest, buildTraining } from '../compile/build.ts';
import type { EngineSettings } from '../engine/engine.ts';
import { generator } from '../engine/random.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import { fromConfig } from '../models/hugging-face/build-model.ts';
import { defineTraining } from '../program/define.ts';
import { layOutRows } from './passes.ts';
import { postedOf, trainSingleRank } from './testing/train-single-rank.ts';

describe('the layout of packed passes', () => {
  it('has each token of each row once, in order, and within one sample', () => {
    const rowLength = 16;
    const lengthsOf = fc.array(fc.integer({ min: 1, max: rowLength }), { maxLength: 12 });
    const shapeOf = fc.record({ samples: fc.integer({ min: 1, max: 3 }), length: fc.constantFrom(16, 24, 64) });
    const property = fc.property(lengthsOf, shapeOf, (lengths, { samples, length }) => {
      const passes = layOutRows(Uint32Array.from(lengths), { rows: 12, rowLength, samples, length });
      assert.ok(passes.length >= 1 && passes.length <= Math.max(1, lengths.length));
      for (const [sampleMask, , , firstTokens, usedTokens] of passes) {
        const ends = lengths.map((each, row) => sampleMask[row]! * (firstTokens[row]! + each));
        assert.deepEqual([...usedTokens], [Math.max(0, ...ends)]);
      }
      for (let row = 0; row < 12; row++) {
        const own = passes.filter(([sampleMask]) => sampleMask[row] === 1);
        assert.equal(own.length, Number(row < lengths.length));
        for (const [, sources, positions, firstTokens] of own) {
          const [first, end] = [firstTokens[row]!, firstTokens[row]! + lengths[row]!];
          const inRow = [...Array(lengths[row]).keys()];
          assert.deepEqual([...positions.subarray(first, end)], inRow);
          assert.deepEqual(
            [...sources.subarray(first, end)],
            inRow.map((at) => row * rowLength + at),
          );
          assert.equal(Math.floor(first / length), Math.floor((end - 1) / length));
          assert.equal(positions[end] ?? 0, 0, 'what follows the row must not continue it');
        }
      }
    });
    fc.assert(property, { seed: 1 });
  });
});

const configs = (width: number) => {
  const common = { vocab_size: 32, initializer_range: width ** -0.5, max_position_embeddings: 514 };
  const bert = {
    ...common,
    hidden_size: width,
    intermediate_size: width,
    num_hidden_layers: 2,
    num_attention_heads: 2,
  };
  const withoutDropout = { dropout: 0, seq_classif_dropout: 0 };
  return {
    bert: { ...bert, hidden_dropout_prob: 0 },
    roberta: { ...bert, hidden_dropout_prob: 0 },
    distilbert: { ...common, ...withoutDropout, dim: width, hidden_dim: width, n_layers: 2, n_heads: 2 },
  };
};

interface Job {
  family: keyof ReturnType<typeof configs>;
  engine: 'wasm' | 'xla';
  length?: number;
  width?: number;
  settings?: Partial<EngineSettings>;
  request?: Partial<BuildRequest>;
  /** The token ids are below this number. Some are RoBERTa's padding, which its positions skip. */
  tokens?: number;
}

/**
 * Trains four steps on 42 rows, a sixth of which are long. Returns the losses, the metrics and the changes of weights.
 */
async function train({ family, engine, length = 160, width = 8, settings, request, tokens = 32 }: Job, packs: boolean) {
  const lengths = Array.from({ length: 42 }, (_, at) => (at % 6 === 0 ? length - at : 1 + ((7 * at) % 23)));
  const getItem = (index: number) => {
    const random = generator(index);
    const padded = (value: () => number) =>
      Int32Array.from({ length }, (_, at) => (at < lengths[index]! ? value() : 0));
    const input_ids = padded(() => tokens * random());
    return {
      x: { input_ids, attention_mask: padded(() => 1), token_type_ids: padded(() => 2 * random()) },
      y: Int32Array.of(index % 3),
    };
  };
  const planned = { text: packs ? { rowLengths: { lengths, sequenceLength: length } } : {} };
  const data = () => ({ numSamples: lengths.length, getItem, planned });
  const { build } = fromConfig({ model_type: family, ...configs(width)[family] });
  const program = defineTraining({
    model: (tf) => build(tf, { sequenceLength: length, labels: ['a', 'b', 'c'], attentionDropout: 0 }),
    loss: 'sparseSoftmaxCrossEntropy',
    optimizer: () => ({ kind: 'sgd', learningRate: 0.05, clip: { globalNorm: 1 } }),
    data,
    validation: { data, everySteps: 4, metrics: ['confusionMatrix'] },
  });
  const job = { program, parameters: {}, batchSize: 10, seed: 0, recycling: true, singleRank: true };
  const training = await buildTraining({ ...job, ...request, engine: await openTestEngine(engine, settings) });
  assert.equal(training.rowPacking !== undefined, packs);
  const result = await trainSingleRank(training, { steps: 4 });
  const events = result.posted.flatMap(({ kind }) => ({ microBatch: '.', step: '|' })[kind as string] ?? []);
  return {
    sampleLength: training.rowPacking?.shape.length,
    passes: events
      .join('')
      .split('|', 4)
      .map((earlier) => earlier.length + 1),
    losses: postedOf(result, 'step').flatMap(({ loss, ownLoss }) => [loss!, ownLoss ?? loss!]),
    norms: postedOf(result, 'gradientNorm').map(({ norm }) => norm),
    metrics: Object.values(result.measured[0]!.metrics),
    weights: result.finished.state.tensors.flatMap(({ data }) => [...data]),
  };
}

async function assertSameAsPadded(
  job: Job,
  tolerances: object = { losses: 1e-5, norms: 1e-5, metrics: 1e-5, weights: 1e-5 },
) {
  const [packed, padded] = [await train(job, true), await train(job, false)];
  for (const [name, tolerance] of Object.entries(tolerances) as [
    Exclude<keyof typeof packed, 'sampleLength'>,
    number,
  ][]) {
    assert.equal(packed[name].length, padded[name].length);
    const error = packed[name].reduce((most, value, at) => Math.max(most, Math.abs(value - padded[name][at]!)), 0);
    assert.ok(error < tolerance, `the ${name} differ by ${error}`);
  }
  return packed;
}

// test/round-trips/heads.test.ts compares packed passes with transformers, also on several ranks.
describe('passes that pack the rows of an encoder', function () {
  this.timeout(300_000);

  for (const family of ['bert', 'roberta', 'distilbert'] as const)
    it(`give ${family} the results of padded rows, in a varying number of passes`, async () => {
      const { passes } = await assertSameAsPadded({ family, engine: 'wasm' });
      assert.ok(new Set(passes).size > 1, `the steps have ${passes.join()} passes`);
    });

  for (const engine of ['wasm', 'xla'] as const)
    it(`do so in samples that are longer than the model's input${engine === 'xla' ? ' @native' : ''}`, async () => {
      const { sampleLength } = await assertSameAsPadded({ family: 'roberta', engine, length: 40 });
      assert.ok(sampleLength! > 128, `the samples have ${sampleLength} tokens`);
    });

  it('do so in micro-batches that do not divide the batch', async () => {
    await assertSameAsPadded({ family: 'bert', engine: 'wasm', request: { microBatchSize: 4 } });
  });

  it('do so with XLA @native @slow', async () => {
    await assertSameAsPadded({ family: 'roberta', engine: 'xla' });
  });

  it('do so with XLA if a pass has as many tokens as the model has features @native', async () => {
    const { sampleLength } = await assertSameAsPadded({ family: 'distilbert', engine: 'xla', length: 260, width: 260 });
    assert.equal(sampleLength, 260);
  });

  it('still refuse a token id that the embedding lacks', async () => {
    await assert.rejects(train({ family: 'bert', engine: 'wasm', tokens: 40 }, true), /input_ids has the index 3\d/);
  });
});

describe('packed rows of an encoder in BFloat16 @gpu', function () {
  this.timeout(300_000);

  it('have the losses, gradient norms and weights of padded rows', async () => {
    const settings = { precision: 'bfloat16', deterministic: false } as const;
    const job = { family: 'roberta', engine: 'xla', length: 512, width: 128, settings } as const;
    await assertSameAsPadded({ ...job, request: { batchSize: 20 } }, { losses: 0.02, norms: 0.1, weights: 1e-3 });
  });
});

import assert from 'node:assert/strict';
import { cpSync, mkdirSync } from 'node:fs';
import { dirname } from 'node:path';
import { buildTraining } from '../compile/build.ts';
import { splitHashOf } from '../data/content-split.ts';
import type { PackedDataset } from '../data/corpus/sequence.ts';
import { createScope, withScope } from '../data/scope.ts';
import { DataServer } from '../data/testing/data-server.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import { fixture, start } from '../models/hugging-face/testing/fine-tune.ts';
import { loadBuiltin } from '../program/load.ts';
import { parseParameters, withValidationSchedule } from '../program/parameters.ts';
import { postedOf, trainSingleRank } from '../step/testing/train-single-rank.ts';

/** The tokens of the test model, by id. `$` is EOS. */
const alphabet = '$ abcdefghijklmnopqrstuvwxyz.,?-';
const wordOf = (number: number) => String(number).replaceAll(/\d/g, (digit) => 'abcdefghij'[Number(digit)]!);
const times = <T>(length: number, of: (at: number) => T) => Array.from({ length }, (_, at) => of(at));

describe('the defaults of the programs for text', function () {
  this.timeout(120_000);
  let server: DataServer;
  beforeEach(async () => {
    server = await DataServer.start();
    cpSync(fixture('llama3'), server.path('model'), { recursive: true });
    server.write('model/chat_template.jinja', '{% for m in messages %}{{ m.content }}.{% endfor %}');
    server.write('model/generation_config.json', '{"eos_token_id": [0, 28]}');
  });
  afterEach(() => server.close());

  function write(rows: object[], name = 'a.jsonl'): string {
    mkdirSync(dirname(server.path(name)), { recursive: true });
    return server.write(name, rows.map((row) => JSON.stringify(row)).join('\n'));
  }

  async function load(given: object, name: 'causal-lm' | 'dpo' = 'causal-lm') {
    const defined = await loadBuiltin(name);
    const common = { model: server.path('model'), config: { max_position_embeddings: 8192 } };
    const parameters = parseParameters(defined, { ...common, ...(name !== 'dpo' && { packing: false }), ...given });
    return { program: withValidationSchedule(defined, parameters), parameters };
  }

  /** Returns the texts of the samples without their padding. */
  async function open(...job: Parameters<typeof load>) {
    const { program, parameters } = await load(...job);
    const scope = createScope();
    const read = async (data: typeof program.data | undefined) => {
      const dataset = (await withScope(scope, () => data?.({ parameters } as never))) as PackedDataset | undefined;
      return await Array.fromAsync({ length: dataset?.numSamples ?? 0 }, async (_, at) => {
        const { x } = await dataset!.getItem(at);
        return Array.from(x.input_ids ?? x, (id) => alphabet[id])
          .join('')
          .replaceAll('$', '');
      });
    };
    const [training, validation] = [await read(program.data), await read(program.validation?.data)];
    const summary = Array.from(scope.summaries.values(), ({ message, warning }) => `${message} ${warning ?? ''}`);
    return { training, validation, summary: summary.join('\n') };
  }

  describe('for long rows', () => {
    /** A row of `length` positions. */
    const row = (length: number) => ({ prompt: 'q', completion: 'a'.repeat(length - 1) });
    const summaryOf = async (lengths: number[], more = {}) =>
      (await open({ data: write(lengths.map(row)), validationSplit: 0, ...more })).summary;

    it('fit the longest row within the context, and leave out a longer one', async () => {
      assert.match(await summaryOf([8, 5000]), /2 kept, 0 cut, 0 dropped.* of 5,120 tokens/);
      assert.match(
        await summaryOf([8, 5000, 9000]),
        /2 kept, 0 cut, 1 dropped.* of 5,120 tokens.*to cut the long rows/,
      );
    });

    it('leave out up to 1 % of the rows instead, unless they are most of a source', async () => {
      assert.match(await summaryOf([...times(99, () => 8), 5000]), /99 kept, 0 cut, 1 dropped.* of 4,096 tokens/);
      assert.match(await summaryOf([...times(98, () => 8), 5000]), /99 kept, 0 cut, 0 dropped.* of 5,120 tokens/);
      const data = [
        write(
          times(200, () => row(8)),
          'short.jsonl',
        ),
        write([row(5000)], 'long.jsonl'),
      ];
      assert.match(await summaryOf([], { data }), /long.jsonl\): 1 row .*1 kept.* of 5,120 tokens/);
    });

    it('keep both sides of a pair whole', async () => {
      const [chosen, rejected] = ['b', 'c'].map((end) => `${'a'.repeat(2300)}${end}`);
      const { training } = await open({ data: write([{ prompt: 'q', chosen, rejected }]), validationSplit: 0 }, 'dpo');
      assert.deepEqual(training, [`q${chosen}q${rejected}`]);
    });

    it('cut at a given sequenceLength', async () => {
      assert.match(await summaryOf([8, 5000], { sequenceLength: 4096 }), /1 kept, 1 cut, 0 dropped/);
    });

    for (const name of ['causal-lm', 'dpo'] as const)
      it(`name a sequenceLength with which ${name} fits its memory @integration`, async () => {
        const rows = [20, 20, 500, 600].map((length) => ({
          ...row(length),
          chosen: row(length).completion,
          rejected: 'b',
        }));
        const engine = await openTestEngine('wasm');
        const build = async (more: object) => {
          const job = await load({ data: write(rows), validationSplit: 0, ...more }, name);
          return await buildTraining({ ...job, batchSize: 1, seed: 0, recycling: true, engine, budgetBytes: 2 << 20 });
        };
        const refusal = await build({}).then(() => 'not refused', String);
        const [, length] = /lower sequenceLength to (\d+)/.exec(refusal) ?? assert.fail(refusal);
        await build({ sequenceLength: Number(length) });
        await assert.rejects(build({ sequenceLength: 2 * Number(length) }), /no plan fits/);
      });
  });

  for (const [engine, tag] of [
    ['wasm', '@integration'],
    ['xla', '@native'],
  ] as const)
    it(`give each row the LongRoPE factors that transformers gives it alone, on ${engine} ${tag}`, async () => {
      cpSync(fixture('phi3'), server.path('phi'), { recursive: true });
      cpSync(fixture('llama3/tokenizer.json'), server.path('phi/tokenizer.json'));
      // With EOS, the first two rows exceed the 8 tokens of pretraining.
      const data = write(['abcdefghijk', 'lmnopqrs', 'tuvwxyz', 'cab'].map((text) => ({ text })));
      for (const packing of [true, false]) {
        const given = { model: server.path('phi'), config: {}, data, validationSplit: 0, sequenceLength: 32, packing };
        const { program, parameters } = await load(given);
        const { training, state } = await start(program, await openTestEngine(engine), parameters, { batchSize: 4 });
        const { loss } = postedOf(await trainSingleRank(training, { state, steps: 1 }), 'step')[0]!;
        // The mean over all tokens of `model(ids, labels=ids).loss` in transformers, with one call for each row.
        assert.ok(Math.abs(loss! - 3.5425209) < 2e-6, `${loss} with packing: ${packing}`);
      }
    });

  it('read the .tsv files of a folder only if it has no other data', async () => {
    mkdirSync(server.path('tables'));
    server.write('tables/copy.tsv', 'text\nab\n');
    const given = { data: server.path('tables'), validationSplit: 0 };
    assert.deepEqual((await open(given)).training, ['ab']);
    server.write('tables/rows.csv', 'text\ncd\n');
    assert.deepEqual((await open(given)).training, ['cd']);
  });

  describe('for evaluation data', () => {
    it('leave the files of validationData out of a folder, unless it has no others', async () => {
      write([{ text: 'ab' }], 'all/rows.jsonl');
      const validationData = write([{ text: 'cd' }], 'all/test.jsonl');
      for (const data of [server.path('all'), server.path('all/*.jsonl')]) {
        const { training, validation } = await open({ data, validationData });
        assert.deepEqual([training, validation], [['ab'], ['cd']]);
      }
      assert.deepEqual((await open({ data: server.path('all/t*'), validationData })).training, ['cd']);
      await assert.rejects(open({ data: server.path('all') }), /"test.jsonl", which is named like evaluation data/);
    });

    it('keep the pairs of a prompt together, by the hash of one of their chats, in any order', async () => {
      const answers = ['k', 'l', 'm', 'n', 'o'];
      const pairs = times(400, wordOf).flatMap((word) =>
        answers.map((chosen) => ({ prompt: `${word}?`, chosen, rejected: 'z' })),
      );
      const promptsOf = (samples: string[]) => new Set(samples.map((text) => text.slice(0, text.indexOf('?') + 1)));
      const { training, validation } = await open({ data: write(pairs) }, 'dpo');
      const validated = promptsOf(validation);
      assert.ok(validated.isDisjointFrom(promptsOf(training)));
      assert.ok(validated.size > 25 && validated.size < 55, `${validated.size} of 400 prompts`);
      for (const prompt of validated) assert.ok(answers.some((chosen) => splitHashOf(prompt + chosen) < 0.1));
      assert.deepEqual(promptsOf((await open({ data: write(pairs.toReversed()) }, 'dpo')).validation), validated);
    });

    it('hash the system message only of chats that are otherwise equal', async () => {
      // The hashes of xe and xi are below 0.1.
      const inputs = times(100, wordOf);
      const rows = [
        ...inputs.map((system) => ({ system, prompt: 'x', completion: 'e' })),
        { system: 's', prompt: 'x', completion: 'i' },
      ];
      const heldOut = inputs.filter((system) => splitHashOf(`${system}xe`) < 0.1);
      assert.deepEqual((await open({ data: write(rows) })).validation, [
        ...heldOut.map((system) => `${system}.x.e.`),
        's.x.i.',
      ]);
    });
  });

  it('apply chatTemplate to strings, except in a source that has the format prompt-completion', async () => {
    const path = write([{ prompt: 'q', completion: 'b' }]);
    const chatTemplate = server.path('model/chat_template.jinja');
    const data = [path, { path, format: 'prompt-completion' }];
    assert.deepEqual((await open({ data, chatTemplate, validationSplit: 0 })).training, ['q.b.', 'qb']);
  });

  it('read a whole file as one document with sampleBy', async () => {
    const given = { data: server.write('book.txt', 'ab\ncd\n'), validationSplit: 0 };
    assert.deepEqual((await open(given)).training, ['ab', 'cd']);
    assert.deepEqual((await open({ ...given, sampleBy: 'document' })).training, ['abcd']);
  });
});

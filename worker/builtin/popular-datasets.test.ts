import assert from 'node:assert/strict';
import { cpSync, mkdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { parse } from 'yaml';
import { withToolTemplate } from '../data/chat/chat-template.ts';
import { textDataset } from '../data/corpus/text-dataset.ts';
import { createScope, withScope } from '../data/scope.ts';
import { DataServer } from '../data/testing/data-server.ts';
import { fixture as dataFixture } from '../data/testing/shards.ts';
import { openEngine } from '../engine/open.ts';
import { defaultStorage } from '../io/storage/open-storage.ts';
import { trainedModel, writeModel } from '../models/export/write-model.ts';
import { fromPretrained } from '../models/hugging-face/from-pretrained.ts';
import { fixture, start } from '../models/hugging-face/testing/fine-tune.ts';
import { HubServer } from '../models/hugging-face/testing/hub-server.ts';
import type { IndexedDataset } from '../program/define.ts';
import { type BuiltinName, loadBuiltin } from '../program/load.ts';
import { parseParameters } from '../program/parameters.ts';

const read = (path: string) => readFileSync(join(import.meta.dirname, path), 'utf8');
/** A byte-level tokenizer with the special tokens `<s>`, `</s>`, `<|im_start|>` and `<|im_end|>`. */
const { tokenizer: tokenizerJson } = JSON.parse(read('../data/chat/testing/trl-reference.jsonl')).tokenizers.byte_level;

const templateEndingWith = (end: string) =>
  `{% for m in messages %}{{ m.role }}:{{ m.content }}${end}{% endfor %}{{ 'assistant:' if add_generation_prompt }}`;
const user = { role: 'user', content: 'Q' };
const assistant = (content: string) => ({ role: 'assistant', content });
const pair = (chosen: string, rejected: string) => ({ prompt: 'Q', chosen, rejected });
const asChats = (chosen: string, rejected: string) => ({
  chosen: [user, assistant(chosen)],
  rejected: [user, assistant(rejected)],
});

describe('the layouts of popular datasets', function () {
  this.timeout(120_000);
  let server: DataServer;
  let fileCount = 0;
  before(async () => (server = await DataServer.start()));
  after(() => server.close());

  const write = (...rows: unknown[]) =>
    server.write(`${fileCount++}.jsonl`, rows.map((row) => JSON.stringify(row)).join('\n'));

  /** Writes a model whose weight file has no tensors. */
  function modelWith(config: object, tokenizerConfig: object = { eos_token: '</s>' }): string {
    const folder = `model-${fileCount++}`;
    mkdirSync(server.path(folder));
    const settings = { ...tokenizerConfig, tokenizer_class: 'TokenizersBackend' };
    const files = { config, tokenizer: tokenizerJson, tokenizer_config: settings };
    for (const [file, json] of Object.entries(files)) server.write(`${folder}/${file}.json`, JSON.stringify(json));
    server.write(`${folder}/chat_template.jinja`, templateEndingWith('<|im_end|>'));
    server.write(`${folder}/model.safetensors`, `\x02${'\0'.repeat(7)}{}`);
    return server.path(folder);
  }

  /** Opens the training data. `trained` is the text of the first sample, with its labels in brackets. */
  async function open(name: BuiltinName, given: Record<string, unknown>) {
    const program = await loadBuiltin(name);
    const model = modelWith({ model_type: name === 'text-classification' ? 'bert' : 'llama' });
    const parameters = parseParameters(program, { model, validationSplit: 0, ...given });
    const scope = createScope(Number(given['maxSkippedSamples'] ?? 0));
    const dataset = (await withScope(scope, () => program.data({ parameters } as never))) as IndexedDataset;
    const summaries = [...scope.summaries.values()];
    return {
      dataset,
      trained: JSON.parse(summaries.find(({ sample }) => sample !== undefined)!.sample!),
      summary: summaries.map(({ message }) => message).join('\n'),
      warnings: summaries.flatMap(({ warning }) => warning ?? []).join('\n'),
    };
  }

  describe('with JSON in a column of text', () => {
    const pairWith = { prompt: 'Q', chosen: 'A', rejected: 'B' };
    const layouts = [
      ['causal-lm', 'output', { instruction: 'Q' }],
      ['causal-lm', 'completion', { prompt: 'Q' }],
      ['causal-lm', 'prompt', { completion: 'A' }],
      ['dpo', 'prompt', pairWith],
      ['dpo', 'chosen', pairWith],
      ['dpo', 'rejected', pairWith],
    ] as const;
    const values = [
      { meters: 9 },
      {},
      ['a', 'b'],
      [{ meters: 9 }],
      { name: 'Ada', role: 'pilot' },
      { from: 'Rome' },
      { from: 'USD', value: 3 },
    ];

    for (const [program, column, row] of layouts)
      it(`ask ${program} for a string in ${column}, which is then read as text`, async () => {
        const openWith = (cell: unknown) => open(program, { data: write({ ...row, [column]: cell }) });
        for (const value of column === 'prompt' ? values : [...values, []])
          await assert.rejects(openWith(value), new RegExp(`column ${column} is neither .*as a string of JSON`));
        const { trained, warnings } = await openWith('{"meters":9}');
        assert.equal(warnings, '');
        // The sample of a pair shows only the chosen answer.
        if (column !== 'rejected') assert.ok(trained.includes('{"meters":9}'), trained);
      });

    it("name the file's own column", async () => {
      const data = { path: write({ instruction: 'Q', fields: { meters: 9 } }), columns: { output: 'fields' } };
      await assert.rejects(open('causal-lm', { data }), /column fields is neither/);
    });

    it('keep the errors of messages, and accept an empty list as a prompt', async () => {
      const openWith = (completion: unknown) => open('causal-lm', { data: write({ prompt: [], completion }) });
      await assert.rejects(openWith({ role: 'bot', content: 'A' }), /unknown role ⟪'bot'⟫/);
      await assert.rejects(openWith({ from: 'gpt' }), /content of message 1 is missing/);
      await assert.rejects(openWith([user, { content: 'A' }]), /message 2 has an unknown role/);
      assert.match((await openWith([user, assistant('A')])).trained, /⟦A/);
    });
  });

  describe("in the guide's table", () => {
    const chat = 'user:Q<|im_end|>assistant:⟦A<|im_end|>⟧';
    const withInput = 'user:Q\n\nC<|im_end|>assistant:⟦A<|im_end|>⟧';
    const withSystem = `system:S<|im_end|>${chat}`;
    const messages = [user, assistant('A')];
    const scores = { score_chosen: 8, score_rejected: 3 };
    const layouts: Record<string, [row: object, trained: string]> = {
      UltraChat: [{ prompt: 'Q', prompt_id: 'f0', messages }, chat],
      Alpaca: [{ instruction: 'Q', input: 'C', output: 'A', text: 'Below is an instruction' }, withInput],
      Dolly: [{ instruction: 'Q', context: 'C', response: 'A', category: 'closed_qa' }, withInput],
      GSM8K: [{ question: 'Q', answer: 'A' }, chat],
      'sql-create-context': [{ answer: 'A', question: 'Q', context: 'C' }, withInput],
      OpenOrca: [{ id: 'niv.1', system_prompt: 'S', question: 'Q', response: 'A' }, withSystem],
      UltraFeedback: [
        { prompt: 'Q', prompt_id: 'f0', chosen: messages, rejected: [user, assistant('B')], messages, ...scores },
        chat,
      ],
      'Orca DPO pairs': [{ system: 'S', question: 'Q', chosen: 'A', rejected: 'B' }, withSystem],
      'SST-2': [{ idx: 0, sentence: 'Q', label: 1 }, 'Q'],
      IMDB: [{ text: 'Q', label: 1 }, 'Q'],
    };
    const [, section] = read('../../docs/guides/hugging-face.md').split('### Popular datasets');
    const [table] = /^(\|.*\n)+/m.exec(section!)!;
    const rows = [...table.matchAll(/^\| (.+?) +\| `(.+?)` +\| `(.+)` +\|$/gm)];

    it('all have a test', () => {
      assert.equal(rows.length + 2, table.trim().split('\n').length);
      assert.deepEqual(
        rows.map(([, dataset]) => dataset),
        Object.keys(layouts),
      );
    });

    for (const [, dataset, program, lines] of rows)
      it(`train the right text of ${dataset}`, async () => {
        const name = program as BuiltinName;
        const given = parse(lines!.replaceAll('`<br>`', '\n'));
        parseParameters(await loadBuiltin(name), { model: 'a/b', ...given });
        const [row, expected] = layouts[dataset!]!;
        const path = 'label' in row ? write(row, { ...row, label: 0 }) : write(row);
        const { trained, warnings } = await open(name, { ...given, data: { path, columns: given.data.columns } });
        assert.deepEqual([trained.replace('<s>', ''), warnings], [expected, '']);
      });
  });

  describe('with equal answers in a pair', () => {
    it('give the samples of the other pairs, and a count', async () => {
      for (const rowOf of [pair, asChats]) {
        const others = [rowOf('A', 'B'), rowOf('C', '')];
        const samplesOf = ({ numSamples, getItem }: IndexedDataset) =>
          Array.fromAsync({ length: numSamples }, (_, at) => getItem(at, Math.random));
        const all = await open('dpo', { data: write(rowOf('A', 'A'), ...others, rowOf('', '')) });
        const without = await open('dpo', { data: write(...others) });
        assert.deepEqual(await samplesOf(all.dataset), await samplesOf(without.dataset));
        assert.match(all.summary, /4 rows \(preference\): 2 kept, 0 cut, 0 dropped, 2 left out because chosen/);
      }
    });

    it('are refused if no other pair is left', async () => {
      for (const validationSplit of [0, 0.1])
        await assert.rejects(open('dpo', { data: write(pair('A', 'A')), validationSplit }), /in all its rows/);
    });
  });

  describe('with a missing column', () => {
    const orca = (chosen: string, rejected: string) => ({ question: 'Q', chosen, rejected });
    const sql = { answer: 'A', question: 'Q', context: 'C' };
    const mrpc = { sentence1: 'Q', sentence2: 'A', label: 1 };
    const errorOf = (opening: Promise<unknown>) => opening.then(() => assert.fail('the data is accepted'), String);

    it('get the columns and the setting, however many samples may be skipped', async () => {
      const parquet = String(dataFixture('tool-calls.parquet'));
      const forChat = /columns: \{ instruction: NAME, input: NAME, output: NAME \}.*plain text.*prompt: NAME/;
      const cases: [BuiltinName, given: object, columns: string, advice: RegExp][] = [
        ['causal-lm', { data: write(sql, sql) }, '"answer", "question", "context"', forChat],
        ['causal-lm', { data: server.write('a.csv', 'q,a\nWhy,So\nHow,So') }, '"q", "a"', forChat],
        ['causal-lm', { data: { path: parquet, columns: { messages: false } } }, '"id", "messages"', forChat],
        ['causal-lm', { data: write(sql, sql), format: 'text' }, '"answer"', /columns: \{ text: NAME \}/],
        ['dpo', { data: write(orca('A', 'B'), orca('A', 'B')) }, '"question"', /columns: \{ instruction: NAME/],
        ['dpo', { data: write({ chosen: 'A', rejected: 'B' }) }, '"chosen", "rejected"', /columns: /],
        ['dpo', { data: write({ prompt: 'Q', good: 'A', bad: 'B' }) }, '"prompt", "good"', /chosen: NAME/],
        ['text-classification', { data: write({ sentence: 'Q', label: 0 }) }, '"sentence"', /textColumn/],
        ['text-classification', { data: write(mrpc) }, '"sentence1"', /textColumn.*textPairColumn/],
        ['text-classification', { data: write({ text: 'Q', category: 'a' }) }, '"text", "category"', /labelColumn/],
        ['text-classification', { data: parquet }, '"id", "messages"', /textColumn.*labelColumn/],
      ];
      for (const [name, given, columns, advice] of cases)
        for (const maxSkippedSamples of [0, 1, 100]) {
          const error = await errorOf(open(name, { ...given, maxSkippedSamples }));
          const listed = error.includes('a.csv') ? `has 2 columns ⟪${columns}⟫` : `has the columns ${columns}`;
          assert.ok(error.includes(listed), error);
          assert.match(error, advice);
          assert.doesNotMatch(error, /maxSkippedSamples/);
        }
    });

    it('are told to add a header, if they are CSV files', async () => {
      const rows = 'Good,yes\nBad,no\n';
      const openText = (data: unknown) => open('text-classification', { data, validationSplit: 0 });
      assert.match(await errorOf(openText(server.write('bare.csv', rows))), /if the file has no header, add one/);
      assert.equal((await openText(server.write('headed.csv', `text,label\n${rows}`))).dataset.numSamples, 2);
      assert.doesNotMatch(await errorOf(openText(write(sql))), /header/);
    });

    it('get the setting even if the first answers happen to begin alike', async () => {
      const data = write(orca('The A', 'The B'), orca('A', 'B'));
      assert.doesNotMatch(await errorOf(open('dpo', { data })), /maxSkippedSamples/);
      assert.equal((await open('dpo', { data, maxSkippedSamples: 1 })).dataset.numSamples, 1);
    });

    it('may still skip other bad rows, as the error advises', async () => {
      const good = { prompt: 'Q', completion: 'A' };
      const implicit = { chosen: 'Q A', rejected: 'Q B' };
      const cases: [BuiltinName, rows: object[]][] = [
        ['causal-lm', [good, { prompt: 'Q', other: 'A' }]],
        ['causal-lm', [{ prompt: 'Q', completion: null }, good]],
        ['dpo', [implicit, { chosen: 'A', rejected: 'B', id: 2 }]],
        ['dpo', [asChats('A', 'B'), { chosen: [assistant('A')], rejected: [assistant('B')], id: 'b' }]],
      ];
      for (const [name, rows] of cases) {
        const data = write(...rows);
        await assert.rejects(open(name, { data }), /raise the program's maxSkippedSamples/);
        assert.match((await open(name, { data, maxSkippedSamples: 1 })).summary, /1 kept.* besides 1 corrupt row/);
      }
    });

    it('may be skipped after a first row that has no columns at all', async () => {
      const data = write(null, { prompt: 'Q', chosen: 'A' }, { chosen: 'A', rejected: 'B' }, pair('A', 'B'));
      assert.match((await open('dpo', { data, maxSkippedSamples: 3 })).summary, /1 kept.* besides 3 corrupt rows/);
    });

    it('get the options of textDataset, which has no columns', async () => {
      const { tokenizer } = await fromPretrained(modelWith({ model_type: 'llama' }));
      const options = { tokenizer, sequenceLength: 8 };
      const error = await errorOf(textDataset(write(sql), options));
      assert.match(error, /"question".*set the options column and promptColumn$/);
      assert.doesNotMatch(error, /columns:/);
      await textDataset(write(sql), { ...options, column: 'answer', promptColumn: 'question' });
    });
  });

  it('with long rows get no advice on sequenceLength that the model would refuse', async () => {
    const long = 'Q'.repeat(20);
    const cases: [BuiltinName, type: string, data: string][] = [
      ['causal-lm', 'llama', write({ prompt: 'Q', completion: long })],
      ['dpo', 'llama', write({ prompt: 'Q', chosen: long, rejected: 'B' })],
      ['text-classification', 'bert', write({ text: long, label: 0 }, { text: 'Q', label: 1 })],
    ];
    for (const [name, model_type, data] of cases) {
      const warningOf = async (max_position_embeddings: number, sequenceLength = 8) =>
        (await open(name, { model: modelWith({ model_type, max_position_embeddings }), data, sequenceLength }))
          .warnings;
      const longest = Number(/a sequenceLength of (\d+) would keep all/.exec(await warningOf(512))![1]);
      assert.equal(await warningOf(longest, longest), '');
      assert.match(await warningOf(longest), /would keep all/);
      // Only each side of a pair has to fit the context.
      const tooShort = name === 'dpo' ? 20 : longest - 1;
      assert.match(
        await warningOf(tooShort),
        /was cut; (the longest has \d+ tokens|one side).*the model takes at most/,
      );
    }
  });

  describe("with another model's chat template", () => {
    const jinja = (source: string) => server.write(`${fileCount++}.jinja`, source);
    const train = (source: string, more: object = {}, answer = 'A') =>
      open('causal-lm', { data: write({ instruction: 'Q', output: answer }), chatTemplate: jinja(source), ...more });

    it('end with EOS in place of a marker that the tokenizer lacks, but not within the data', async () => {
      for (const marker of ['<end_of_turn>', '<|eot_id|>', '<turn|>']) {
        const { trained, summary, warnings } = await train(templateEndingWith(`\n${marker} `), {}, `A${marker}`);
        assert.equal(trained, `user:Q\n</s> assistant:⟦A${marker}\n</s> ⟧`);
        assert.ok(summary.includes(`"${marker}", which the tokenizer lacks, so "</s>" replaces it`), summary);
        assert.equal(warnings, '');
      }
    });

    it('keep a marker that is a token, a closing tag, and the template of the model itself', async () => {
      const own = modelWith({ model_type: 'llama' });
      server.write(join(own, 'chat_template.jinja').slice(server.directory.length), templateEndingWith('<end>'));
      for (const [end, more, ending] of [
        ['<|im_end|>', {}, '<|im_end|>'],
        ['<end>', { addedTokens: ['<end>'] }, '<end>'],
        ['</answer>', {}, '</answer></s>'],
        ['.<end>', {}, '.<end></s>'],
        ['<end>', { model: own, chatTemplate: undefined }, '<end></s>'],
      ] as const) {
        const { trained, summary } = await train(templateEndingWith(end), more);
        assert.equal(trained, `user:Q${end}assistant:⟦A${ending}⟧`);
        assert.doesNotMatch(summary, /lacks/);
      }
    });

    it('only warn if the source builds the marker, or if there is no EOS, until the advice is followed', async () => {
      const built = templateEndingWith("{{ '<e' + 'nd>' }}");
      const withoutEos = { model: modelWith({ model_type: 'llama' }, {}) };
      for (const [source, more] of [
        [built, {}],
        [`{# <end> #}${built}`, {}],
        [templateEndingWith('<end>'), withoutEos],
      ] as const) {
        const { trained, warnings } = await train(source, more);
        assert.match(trained, /^user:Q<end>assistant:⟦A<end>/);
        assert.match(warnings, /"<end>", which the tokenizer lacks, so the model learns .* list it in addedTokens$/);
        const followed = await train(source, { ...more, addedTokens: ['<end>'] });
        assert.deepEqual([followed.trained, followed.warnings], ['user:Q<end>assistant:⟦A<end>⟧', '']);
      }
    });

    it('get both forms of chatTemplate if it has neither', async () => {
      const source = templateEndingWith('<|im_end|>');
      const forms = /^chatTemplate must be a \.jinja file, or a model that has a template, .*, but /;
      const hub = new HubServer(server.directory);
      const { env } = process;
      process.env = { ...env, HF_ENDPOINT: await hub.listen(), HF_HUB_CACHE: server.path('hub') };
      try {
        for (const chatTemplate of ['chatml', server.write('template.txt', source), source])
          await assert.rejects(train(source, { chatTemplate }), { message: forms });
      } finally {
        hub.close();
        process.env = env;
      }
      await assert.rejects(train(source, { chatTemplate: source }), /save that text as a \.jinja file$/);
      assert.equal((await train(source)).trained, 'user:Q<|im_end|>assistant:⟦A<|im_end|>⟧');
    });

    it('replace the marker of the template for tools too', async () => {
      const both = (plain: string, withTools: string) =>
        withToolTemplate(templateEndingWith(plain), templateEndingWith(withTools));
      const chatTemplate = jinja(both('<end>', '<eot>'));
      const { tokenizer } = await fromPretrained(modelWith({ model_type: 'llama' }), { chatTemplate });
      assert.equal(tokenizer.chatTemplate, both('</s>', '</s>'));
    });

    it('export the changed template, so that a later stage encodes chats alike', async () => {
      const base = server.path('published');
      cpSync(fixture('llama3'), base, { recursive: true });
      const json = JSON.parse(readFileSync(join(base, 'tokenizer.json'), 'utf8'));
      const added_tokens = [{ id: 0, content: '<eos>', special: true }];
      server.write('published/tokenizer.json', JSON.stringify({ ...json, added_tokens }));
      const data = write({ instruction: 'q', output: 'a' });
      const chatTemplate = jinja(templateEndingWith('<|im_end|>'));
      const program = await loadBuiltin('causal-lm');
      for (const lora of [undefined, {}]) {
        const first = { model: base, data, validationData: data, validationSplit: undefined, chatTemplate, lora };
        const { training, state } = await start(program, await openEngine('wasm'), parseParameters(program, first));
        const exported = server.path(`export-${fileCount++}`);
        await writeModel(exported, trainedModel(training.model, state), ['huggingface'], defaultStorage);
        assert.equal(readFileSync(join(exported, 'chat_template.jinja'), 'utf8'), templateEndingWith('<eos>'));
        const stages = [await open('causal-lm', first), await open('causal-lm', { model: exported, data })];
        const [before, after] = await Array.fromAsync(stages, ({ dataset }) => dataset.getItem(0, Math.random));
        assert.deepEqual(after, before);
        assert.equal(stages[1]!.trained, 'userq<eos>assistant⟦a<eos>⟧');
      }
    });
  });
});

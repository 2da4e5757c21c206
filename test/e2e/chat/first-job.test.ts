import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { promisify } from 'node:util';
import { trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { parse } from 'yaml';
import { predict } from '../../../worker/inspect/predict.ts';
import { validateJob } from '../../../worker/inspect/validate.ts';
import { fixture } from '../../../worker/models/hugging-face/testing/fine-tune.ts';

const root = path.resolve(import.meta.dirname, '../../..');
const template =
  '{% for m in messages %}{{ m.role[0] }}{{ m.content }}{{ eos_token }}{% endfor %}' +
  '{% if add_generation_prompt %}a{% endif %}';

let directory: string;
let chatModel: string;
let baseModel: string;
let fileCount = 0;

function write(suffix: string, content: string): string {
  const file = path.join(directory, `${fileCount++}${suffix}`);
  writeFileSync(file, content);
  return file;
}
const jsonl = (rows: readonly object[], suffix = '.jsonl') =>
  write(suffix, rows.map((row) => JSON.stringify(row)).join('\n'));

/** Eleven short questions, and one that is long enough to give the others room in two samples. */
const questions = [...'bcdefghijkl'.split(''), 'mn'.repeat(16)];
const chats = () => jsonl(questions.map((instruction) => ({ instruction, output: 'o' })));
const strings = () => jsonl(questions.map((prompt) => ({ prompt, completion: 'o' })));

function specOf(changes: object, training: object = {}, builtin = 'causal-lm', workers: object = { replicas: 1 }) {
  const config = { max_position_embeddings: 64 };
  const parameters = { model: chatModel, config, validationSplit: 0, lora: {}, ...changes };
  return { workers, training: { program: { builtin }, parameters, globalBatchSize: 1, ...training } };
}

function dryRunOf(...job: Parameters<typeof specOf>) {
  const spec = trainingJobSpec.parse(JSON.parse(JSON.stringify(specOf(...job))));
  const request = { job: { name: 'job', namespace: 'default', spec }, cwd: directory, volume: directory };
  return { ...request, env: process.env, onRunning() {}, onActivity() {} };
}

const validate = (...job: Parameters<typeof specOf>) => validateJob(dryRunOf(...job));

async function warningOf(reason: string, ...job: Parameters<typeof specOf>): Promise<string | undefined> {
  return (await validate(...job)).learningWarnings.find((warning) => warning.reason === reason)?.message;
}

const hayate = (...args: string[]) =>
  promisify(execFile)(process.execPath, [path.join(root, 'deploy/cli/hayate.js'), ...args], { cwd: directory });

const manifestOf = (name: string, spec: object) =>
  write('.yaml', JSON.stringify({ apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', metadata: { name }, spec }));

/** Copies the chat model, makes its EOS special, and replaces its last token by a BOS that precedes each text. */
function modelThatAddsBos(): string {
  const folder = path.join(directory, `${fileCount++}`);
  cpSync(chatModel, folder, { recursive: true });
  const file = path.join(folder, 'tokenizer.json');
  const tokenizer = JSON.parse(readFileSync(file, 'utf8'));
  const { '-': bosId, ...vocab } = tokenizer.model.vocab;
  tokenizer.model.vocab = { ...vocab, '<bos>': bosId };
  tokenizer.added_tokens = [
    { id: vocab['<eos>'], content: '<eos>', special: true, normalized: false },
    // Some published tokenizers normalize their BOS.
    { id: bosId, content: '<bos>', special: true, normalized: true },
  ];
  tokenizer.post_processor = {
    type: 'TemplateProcessing',
    single: [{ SpecialToken: { id: '<bos>', type_id: 0 } }, { Sequence: { id: 'A', type_id: 0 } }],
    special_tokens: { '<bos>': { id: '<bos>', ids: [bosId], tokens: ['<bos>'] } },
  };
  writeFileSync(file, JSON.stringify(tokenizer));
  return folder;
}

/** Parses the sources that a warning advises. */
const sourcesIn = (warning = '') => Array.from(warning.matchAll(/\{ path.*?\}[^{;]*\}/g), ([text]) => parse(text));

describe('a small first job', function () {
  this.timeout(600_000);
  const tokenCache = process.env['HAYATE_TOKEN_CACHE'];
  before(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-first-job-'));
    baseModel = path.join(directory, 'base');
    chatModel = path.join(directory, 'chat');
    for (const folder of [baseModel, chatModel]) cpSync(fixture('llama3'), folder, { recursive: true });
    writeFileSync(path.join(chatModel, 'chat_template.jinja'), template);
    process.env['HAYATE_TOKEN_CACHE'] = path.join(directory, 'tokens');
  });
  after(() => {
    if (tokenCache === undefined) delete process.env['HAYATE_TOKEN_CACHE'];
    else process.env['HAYATE_TOKEN_CACHE'] = tokenCache;
    rmSync(directory, { recursive: true });
  });

  describe('whose rows are packed', () => {
    const samplesOf = async (changes: object, training: object = { epochs: 2 }) => {
      const { data } = await validate({ data: chats(), ...changes }, training);
      return Number(/(\d+) samples? of/.exec(data!.map(({ message }) => message).join())![1]);
    };

    it('keeps more than a third of its steps, unless packing is set', async () => {
      assert.deepEqual(
        [await samplesOf({}), await samplesOf({ packing: true }), await samplesOf({ packing: false })],
        [5, 4, 12],
      );
    });

    it('packs tightly once that leaves 100 steps, and with steps or weights', async () => {
      assert.equal(await samplesOf({}, { epochs: 24 }), 5);
      assert.equal(await samplesOf({}, { epochs: 25 }), 4);
      assert.equal(await samplesOf({}, { steps: 2 }), 4);
      assert.equal(await samplesOf({ data: { path: chats(), weight: 1 } }), 4);
    });
  });

  describe('whose prompts are strings', () => {
    const unusedTemplate = (changes: object, builtin?: string, steps = 1) =>
      warningOf('ChatTemplateUnused', changes, { steps }, builtin);

    /** Follows the advice, and returns a sample of each source. */
    async function samplesAfterAdvice(data: unknown, builtin?: string) {
      const advised = sourcesIn(await unusedTemplate({ data }, builtin));
      const result = await validate({ data: advised }, { steps: 1 }, builtin);
      assert.deepEqual(result.learningWarnings, []);
      return result.data!.flatMap(({ sample }) => sample ?? []);
    }
    const chatSample = async (row: object, builtin?: string) =>
      (await validate({ data: jsonl([row]) }, { steps: 1 }, builtin)).data![0]!.sample;
    const user = [{ role: 'user', content: 'q' }];
    const assistant = (content: string) => [{ role: 'assistant', content }];

    it('gives the source that makes them chats, unless the job sets the template, which does so', async () => {
      const data = strings();
      const source = `set data: { path: ${data}, columns: { instruction: prompt, output: completion } }`;
      const warning = await unusedTemplate({ data });
      assert.ok(warning?.includes(`${source}; validationData needs the same`), warning);
      assert.equal(
        await unusedTemplate({ data, model: baseModel, chatTemplate: write('.jinja', template) }),
        undefined,
      );
    });

    it("gives each source, with the file's own columns and the source's other fields", async () => {
      const plain = jsonl([{ prompt: 'q', completion: 'b', input: 'c' }], ' [v2], final.jsonl');
      const renamed = {
        path: jsonl([{ 'the question': 'q', no: 'b', prompt: 'c' }]),
        columns: { prompt: 'the question', completion: 'no' },
        maxRows: 1,
      };
      const warning = await unusedTemplate({ data: [chats(), plain, renamed] });
      assert.match(warning!, /write source 2 of data as .*, and write source 3 of data as .*maxRows: 1/);
      const expected = await chatSample({ messages: [...user, ...assistant('b')] });
      assert.deepEqual(await samplesAfterAdvice([plain, renamed]), [expected, expected]);
    });

    it('gives the columns for the strings of dpo, unless they have no prompt', async () => {
      const answers = { chosen: 'b', rejected: 'c' };
      const data = jsonl([{ prompt: 'q', ...answers }]);
      assert.deepEqual(sourcesIn(await unusedTemplate({ data }, 'dpo')), [
        { path: data, columns: { instruction: 'prompt' } },
      ]);
      const renamed = { path: jsonl([{ question: 'q', prompt: 'z', ...answers }]), columns: { prompt: 'question' } };
      const expected = await chatSample({ prompt: user, chosen: assistant('b'), rejected: assistant('c') }, 'dpo');
      for (const each of [data, renamed]) assert.deepEqual(await samplesAfterAdvice(each, 'dpo'), [expected]);
      assert.equal(await unusedTemplate({ data: jsonl([{ chosen: 'qb', rejected: 'qc' }]) }, 'dpo'), undefined);
    });

    for (const [builtin, answers] of [
      ['causal-lm', { completion: 'b' }],
      ['dpo', { chosen: 'b', rejected: 'c' }],
    ] as const)
      it(`gives ${builtin} no warning if most prompts of a source have a special token in their own text`, async () => {
        const model = modelThatAddsBos();
        const sourceOf = (...prompts: string[]) => jsonl(prompts.map((prompt) => ({ prompt, ...answers })));
        const warningFor = (data: unknown) => unusedTemplate({ model, data }, builtin);
        const templated = 'uq<eos>a';
        assert.equal(await warningFor(sourceOf(templated, 'q', templated)), undefined);
        assert.equal(await warningFor(sourceOf('<bos>uqa')), undefined);
        assert.ok(await warningFor(sourceOf(templated, 'q', 'r')));
        assert.ok(await warningFor(sourceOf('q', templated)));
        // The tokenizer's BOS and the answer's EOS are special tokens, but are not in the prompt's text.
        const plain = sourceOf('q');
        const { data } = await validate({ model, data: plain }, { steps: 1 }, builtin);
        assert.match(data![0]!.sample!, /^"<bos>q⟦b<eos>⟧/);
        const renamed = { path: jsonl([{ ask: templated, prompt: 'q', ...answers }]), columns: { prompt: 'ask' } };
        const advised = sourcesIn(await warningFor([sourceOf(templated, templated), plain, renamed]));
        assert.deepEqual(
          advised.map((source) => source.path),
          [plain],
        );
      });

    it('gives the same warning for rows that come from the token cache', async () => {
      const model = modelThatAddsBos();
      const other = 'x'.repeat(300_000);
      for (const [prompt, isWarned] of [
        ['q', true],
        ['uq<eos>a', false],
      ] as const) {
        const data = jsonl([{ prompt, completion: 'b', other }]);
        for (const run of ['first', 'cached'])
          assert.equal((await unusedTemplate({ model, data })) !== undefined, isWarned, `${prompt}, ${run}`);
      }
      assert.equal(readdirSync(path.join(directory, 'tokens')).length, 2);
    });

    it('gives no warning without a template, with a format, for an evaluation, or if the rows become chats', async () => {
      const format = 'prompt-completion';
      assert.equal(await unusedTemplate({ data: strings(), model: baseModel }), undefined);
      assert.equal(await unusedTemplate({ data: strings(), format }), undefined);
      assert.equal(await unusedTemplate({ data: { path: strings(), format } }), undefined);
      assert.equal(await unusedTemplate({ data: strings(), validationSplit: 1 }, undefined, 0), undefined);
      assert.equal(await unusedTemplate({ data: jsonl([{ system: 's', prompt: 'q', completion: 'b' }]) }), undefined);
    });
  });

  describe('that sets steps', () => {
    const training = { steps: 6, globalBatchSize: 4 };
    const messagesOf = async (...job: Parameters<typeof specOf>) =>
      (await validate(...job)).data!.map(({ message }) => message).join('\n');

    it('gives its epochs, which count the packed samples of all sources and ranks', async () => {
      const unpacked = await messagesOf({ data: [chats(), chats()], packing: false }, training, undefined, {
        replicas: 2,
      });
      assert.match(unpacked, /^training data: 6 steps with a batch size of 4 are 1 epoch of 24 samples$/m);
      const packed = await messagesOf({ data: chats() }, training);
      const samples = Number(/(\d+) samples of/.exec(packed)![1]);
      assert.ok(samples < questions.length, packed);
      assert.ok(packed.includes(` are ${24 / samples} epochs of ${samples} samples\ndata plan: `), packed);
    });

    it('is the only job that is told its epochs', async () => {
      const parameters = { data: chats(), validationData: chats(), validationSplit: undefined };
      for (const other of [{ steps: 0 }, { epochs: 2 }])
        assert.doesNotMatch(await messagesOf(parameters, other), /epoch/);
      assert.equal((await predict(dryRunOf(parameters, { steps: 0 }), {})).duration, undefined);
    });

    it('has the same epochs in validate, in plan and in the terminal @e2e @slow', async () => {
      const parameters = { data: chats(), validationData: chats(), validationSplit: undefined, packing: false };
      const file = manifestOf('steps', specOf({ ...parameters, prompts: [] }, training, undefined, { replicas: 2 }));
      const message = 'training data: 6 steps with a batch size of 4 are 2 epochs of 12 samples\n';
      for (const command of ['validate', 'run']) {
        const { stdout } = await hayate(command, file);
        assert.equal(stdout.split(message).length, 2, stdout);
      }
      assert.match((await hayate('plan', file)).stdout, /for 6 steps \(2 epochs\)/);
    });
  });

  it('has the same warnings in validate, in the terminal and in the status @e2e', async () => {
    const elastic = { replicas: 2, minReplicas: 1 };
    const file = manifestOf(
      'first',
      specOf({ data: strings() }, { epochs: 3, globalBatchSize: 3 }, undefined, elastic),
    );
    const validated = (await hayate('validate', file)).stdout;
    const events = (await hayate('run', file, '--json')).stdout.trimEnd().split('\n');
    const warnings = events.map((text) => JSON.parse(text)).filter(({ event }) => event === 'warning');
    const { message } =
      warnings.find(({ reason }) => reason === 'ChatTemplateUnused') ?? assert.fail(events.join('\n'));
    assert.ok(validated.includes(`warning: ${message}\n`), validated);
  });
});

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { cpSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { promisify } from 'node:util';
import { trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { parse } from 'yaml';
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

function specOf(changes: object, training: object = {}, builtin = 'causal-lm') {
  const config = { max_position_embeddings: 64 };
  const parameters = { model: chatModel, config, validationSplit: 0, lora: {}, ...changes };
  return { workers: { replicas: 1 }, training: { program: { builtin }, parameters, globalBatchSize: 1, ...training } };
}

async function validate(...job: Parameters<typeof specOf>) {
  const spec = trainingJobSpec.parse(JSON.parse(JSON.stringify(specOf(...job))));
  const request = { job: { name: 'job', namespace: 'default', spec }, cwd: directory, volume: directory };
  return await validateJob({ ...request, env: process.env, onRunning() {}, onActivity() {} });
}

async function warningOf(reason: string, ...job: Parameters<typeof specOf>): Promise<string | undefined> {
  return (await validate(...job)).learningWarnings.find((warning) => warning.reason === reason)?.message;
}

/** Parses the sources that a warning advises. */
const sourcesIn = (warning = '') => Array.from(warning.matchAll(/\{ path.*?\}[^{;]*\}/g), ([text]) => parse(text));

describe('a small first job', function () {
  this.timeout(600_000);
  before(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-first-job-'));
    baseModel = path.join(directory, 'base');
    chatModel = path.join(directory, 'chat');
    for (const folder of [baseModel, chatModel]) cpSync(fixture('llama3'), folder, { recursive: true });
    writeFileSync(path.join(chatModel, 'chat_template.jinja'), template);
  });
  after(() => rmSync(directory, { recursive: true }));

  describe('whose rows are packed', () => {
    const fewSteps = (changes: object, training: object = { epochs: 2 }) =>
      warningOf('FewSteps', { data: chats(), ...changes }, training);

    it('gives both step counts, until the advice is followed', async () => {
      const { data } = await validate({ data: chats() }, { epochs: 2 });
      const samples = Number(/(\d+) samples of/.exec(data![0]!.message)![1]);
      assert.match((await fewSteps({}))!, new RegExp(`only ${2 * samples} steps.* about 24 steps; set packing: false`));
      for (const packing of [false, true]) assert.equal(await fewSteps({ packing }), undefined);
      assert.ok(await fewSteps({}, { epochs: 99 / samples }));
      assert.ok(await fewSteps({}, { epochs: 100 / samples, globalBatchSize: 2 }));
      assert.equal(await fewSteps({}, { epochs: 100 / samples }), undefined);
    });

    it('counts the rows of all sources, but not those that are held out or marked as not trained', async () => {
      const marked = jsonl([true, false].map((train) => ({ instruction: 'z', output: 'o', train })));
      const data = [chats(), jsonl('pqrstuvw'.split('').map((instruction) => ({ instruction, output: 'o' }))), marked];
      assert.match((await fewSteps({ data, validationSplit: 1 }, { epochs: 1 }))!, /about 20 steps/);
    });

    it('gives no warning if packing saves less than two thirds of the steps', async () => {
      const data = jsonl(questions.slice(-3).map((instruction) => ({ instruction, output: 'o' })));
      assert.equal(await fewSteps({ data }), undefined);
    });

    it('gives no warning with steps, plain text or weights', async () => {
      assert.equal(await fewSteps({}, { steps: 2 }), undefined);
      assert.equal(await fewSteps({ data: [chats(), jsonl([{ text: 'abc' }])] }), undefined);
      assert.equal(await fewSteps({ data: { path: chats(), weight: 1 } }), undefined);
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

    it('gives the source that makes them chats, also if the job sets the template', async () => {
      const data = strings();
      const source = `set data: { path: ${data}, columns: { instruction: prompt, output: completion } }`;
      for (const changes of [{}, { model: baseModel, chatTemplate: write('.jinja', template) }]) {
        const warning = await unusedTemplate({ data, ...changes });
        assert.ok(warning?.includes(`${source}; validationData needs the same`), warning);
      }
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

    it('gives no warning without a template, with a format, for an evaluation, or if the rows become chats', async () => {
      const format = 'prompt-completion';
      assert.equal(await unusedTemplate({ data: strings(), model: baseModel }), undefined);
      assert.equal(await unusedTemplate({ data: strings(), format }), undefined);
      assert.equal(await unusedTemplate({ data: { path: strings(), format } }), undefined);
      assert.equal(await unusedTemplate({ data: strings(), validationSplit: 1 }, undefined, 0), undefined);
      assert.equal(await unusedTemplate({ data: jsonl([{ system: 's', prompt: 'q', completion: 'b' }]) }), undefined);
    });
  });

  it('has the same warnings in validate, in the terminal and in the status @e2e', async () => {
    const hayate = (...args: string[]) =>
      promisify(execFile)(process.execPath, [path.join(root, 'deploy/cli/hayate.js'), ...args], { cwd: directory });
    const spec = specOf({ data: strings() }, { epochs: 1 });
    const job = { apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', metadata: { name: 'first' }, spec };
    const file = write('.yaml', JSON.stringify(job));
    const validated = (await hayate('validate', file)).stdout;
    const events = (await hayate('run', file, '--json')).stdout.trimEnd().split('\n');
    const warnings = events.map((text) => JSON.parse(text)).filter(({ event }) => event === 'warning');
    for (const reason of ['FewSteps', 'ChatTemplateUnused']) {
      const { message } = warnings.find((each) => each.reason === reason) ?? assert.fail(events.join('\n'));
      assert.ok(validated.includes(`warning: ${message}\n`), validated);
    }
  });
});

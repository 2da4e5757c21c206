import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { cpSync, globSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { text as textOfStream } from 'node:stream/consumers';
import { promisify } from 'node:util';
import { startS3Server } from '../../../worker/io/storage/testing/s3-server.ts';
import { fixture } from '../../../worker/models/hugging-face/testing/fine-tune.ts';
import { transformersPython } from '../../../worker/models/hugging-face/testing/python.ts';
import { writeTinyChatModel } from '../chat/tiny-model.ts';

const root = path.resolve(import.meta.dirname, '../../..');
const execute = promisify(execFile);

let directory: string;
let env: Record<string, string>;
const at = (name: string) => path.join(directory, name);
const readLines = (file: string) => readFileSync(file, 'utf8').trimEnd().split('\n');
const hayate = (...args: string[]) =>
  execute(process.execPath, [path.join(root, 'deploy/cli/hayate.js'), ...args], {
    cwd: directory,
    env: { ...process.env, HAYATE_TOKEN_CACHE: at('token-cache'), KUBECONFIG: at('kubeconfig'), ...env },
  });

function writeManifest(builtin: string, parameters: object, { ranks = 1, steps = 2, spec = {} } = {}) {
  const training = { program: { builtin }, parameters, globalBatchSize: 6, steps };
  const manifest = {
    apiVersion: 'hayate.dev/v1alpha1',
    kind: 'TrainingJob',
    metadata: { name: 'job' },
    spec: { workers: { replicas: ranks, template: template() }, training, ...spec },
  };
  writeFileSync(at('job.yaml'), JSON.stringify(manifest));
  return manifest;
}

/** Starts a server on loopback that answers every request with `answer`. */
async function serve(answer: object) {
  const bodies: string[] = [];
  const server = createServer((request, response) => {
    void textOfStream(request).then((body) => {
      bodies.push(body);
      response.end(JSON.stringify(answer));
    });
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  return { url, bodies, [Symbol.dispose]: () => server.close().closeAllConnections() };
}

/** A pod template with the variables of `env`. */
const template = () => ({
  spec: { containers: [{ name: 'worker', env: Object.entries(env).map(([name, value]) => ({ name, value })) }] },
});

/** Runs a job, and returns its last event, its rows and its private report. */
async function run(...job: Parameters<typeof writeManifest>) {
  writeManifest(...job);
  const { stdout } = await hayate('run', 'job.yaml', '--json');
  const events = stdout.trimEnd().split('\n');
  const finished = events.map((line) => JSON.parse(line)).find(({ event }) => event === 'finished');
  const rows = readLines(finished.rowResults).map((line) => JSON.parse(line));
  return { finished, rows, page: readFileSync(finished.privatePage, 'utf8') };
}

/** A text of letters that is unique, and whose length varies, so that packing reorders the rows. */
const textOf = (index: number) =>
  `${index.toString(26).replaceAll(/\d/g, (digit) => 'qrstuvwxyz'[Number(digit)]!)}z${'ab'.repeat(index % 5)}`;

/** Writes a file whose second line is blank, so that lines and rows differ. */
function file(name: string, count: number, rowOf: (text: string, index: number) => object, first = 0): string {
  const lines = Array.from({ length: count }, (_, index) => JSON.stringify(rowOf(textOf(first + index), index)));
  writeFileSync(at(name), lines.toSpliced(1, 0, '').join('\n'));
  return at(name);
}

function sources(rowOf: Parameters<typeof file>[2]) {
  const validationData = [file('first.jsonl', 23, rowOf, 100), file('second.jsonl', 14, rowOf, 200)];
  return { data: file('train.jsonl', 40, rowOf), validationData, learningRate: 0.02 };
}

function decoder(): string {
  writeTinyChatModel(at('base'));
  return at('base');
}

function encoder(): string {
  cpSync(fixture('bert-classifier'), at('base'), { recursive: true });
  cpSync(fixture('llama3/tokenizer.json'), at('base/tokenizer.json'));
  writeFileSync(at('base/tokenizer_config.json'), JSON.stringify({ tokenizer_class: 'TokenizersBackend' }));
  return at('base');
}

const turn = (role: string, content: string) => ({ role, content });
const chat = (text: string) => ({ messages: [turn('user', text), turn('assistant', text)] });
const pair = (text: string, index: number) => ({
  prompt: [turn('user', text)],
  chosen: [turn('assistant', text)],
  rejected: [turn('assistant', index % 3 === 0 ? 'o' : `no${text}`)],
});
const classes = ['cat', 'dog', '<b>eel</b>'];
const labelled = (text: string, index: number) => ({ text, label: classes[index % 3] });

function assertClose(actual: Record<string, number>, expected: Record<string, number>): void {
  assert.ok('loss' in actual);
  for (const [name, value] of Object.entries(actual)) {
    // The job's AUC counts scores in one bin of its histogram as ties.
    const tolerance = name === 'auc' ? 0.02 : 1e-4;
    assert.ok(Math.abs(value - expected[name]!) <= tolerance, `${name} is ${value}, and not ${expected[name]}`);
  }
}

function useDirectory(): void {
  beforeEach(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-rows-'));
    env = {};
  });
  afterEach(() => rmSync(directory, { recursive: true }));
}

describe("the results of a validation's rows @e2e", function () {
  this.timeout(900_000);
  useDirectory();

  it('name each row once, add up to the metrics, and can be fetched', async () => {
    using mlflow = await serve({ run: { info: { run_id: 'r', experiment_id: '0' } } });
    env = { MLFLOW_TRACKING_URI: mlflow.url };
    const parameters = { model: encoder(), ...sources(labelled) };
    const { finished, rows, page } = await run('text-classification', parameters, { ranks: 2 });
    const expected = parameters.validationData.flatMap((name, source) =>
      readLines(name)
        .flatMap((text, line) => (text === '' ? [] : { line: line + 1, label: JSON.parse(text).label }))
        .map(({ line, label }, row) => [source + 1, name, row, line, label]),
    );
    assert.deepEqual(
      rows.map((each) => [each.source, each.file, each.row, each.line, each.label]),
      expected,
    );
    const meanLoss = (some: typeof rows) => some.reduce((sum, { loss }) => sum + loss, 0) / some.length;
    assertClose({ loss: meanLoss(rows) }, finished.validation.metrics);
    assertClose({ loss: meanLoss(rows.slice(23)) }, finished.sources[1].metrics);
    const logged = mlflow.bodies.flatMap((body) => JSON.parse(body || '{}').metrics ?? []);
    const ofSource = logged.filter(({ key }) => key === 'eval_source2_loss');
    assert.deepEqual(
      ofSource.map(({ step }) => step),
      [0, 2],
    );
    assert.equal(ofSource[1].value, finished.sources[1].metrics.loss);
    const [events] = globSync(at('.hayate/volume/checkpoints/default/job/validation/events.*'));
    assert.ok(readFileSync(events!).includes('source2_loss'));

    const worst = rows.reduce((a, b) => (b.loss > a.loss ? b : a));
    const { text } = JSON.parse(readLines(worst.file)[worst.line - 1]!);
    assert.match(page, new RegExp(`Worst rows.*?<tbody>\n<tr>[^\n]*line ${worst.line}<[^\n]*<bdi>${text}<`, 's'));
    assert.doesNotMatch(page, /<b>eel/);

    await hayate('results', 'job');
    assert.deepEqual(readLines(at('job-results/rows.jsonl')), readLines(finished.rowResults));
    assert.equal(readFileSync(at('job-results/report.html'), 'utf8'), page);
  });

  it('are the same with and without packing, also for texts that lie in several samples @slow', async () => {
    const data = file('texts.jsonl', 12, (text, index) => ({ text: text.repeat(1 + index) }));
    const parameters = { model: decoder(), data, validationData: data, sequenceLength: 16, prompts: [] };
    const packed = await run('causal-lm', parameters, { steps: 0 });
    const padded = await run('causal-lm', { ...parameters, packing: false }, { steps: 0 });
    assert.equal(packed.rows.length, 12);
    assert.ok(packed.rows.at(-1).tokens > 32);
    for (const [index, { tokens, loss }] of packed.rows.entries()) assertClose({ tokens, loss }, padded.rows[index]);
  });

  it('come from S3, for a local job and for one on a cluster @slow', async () => {
    const s3 = await startS3Server();
    try {
      env = s3.env;
      const spec = { checkpoint: { directory: `${s3.url}/jobs` } };
      const data = file('rows.jsonl', 5, labelled);
      const manifest = writeManifest('text-classification', { model: encoder(), data, validationData: data }, { spec });
      const { stdout } = await hayate('run', 'job.yaml');
      const [, uid] = /rows +s3:\/\/models\/jobs\/(.+)\/rows\.jsonl/.exec(stdout)!;
      await hayate('results', 'job');
      assert.equal(readLines(at('job-results/rows.jsonl')).length, 5);

      using api = await serve({ ...manifest, metadata: { name: 'job', namespace: 'team', uid } });
      const clusters = [{ name: 'lab', cluster: { server: api.url } }];
      const contexts = [{ name: 'lab', context: { cluster: 'lab', user: 'me' } }];
      writeFileSync(at('kubeconfig'), JSON.stringify({ clusters, contexts, users: [{ name: 'me', user: {} }] }));
      await hayate('results', 'job', '--context', 'lab', '--output', 'remote');
      assert.deepEqual(readLines(at('remote/job-results/rows.jsonl')), readLines(at('job-results/rows.jsonl')));
    } finally {
      await s3.close();
    }
  });

  it('only warn if an evaluation cannot store them', async () => {
    writeFileSync(at('taken'), 'a file in place of the directory');
    const data = file('chats.jsonl', 4, chat);
    const parameters = { model: decoder(), data, validationData: data, prompts: [] };
    writeManifest('causal-lm', parameters, { steps: 0, spec: { checkpoint: { directory: at('taken/checkpoints') } } });
    const { stdout } = await hayate('run', 'job.yaml');
    assert.match(stdout, /job finished[^]*validation +loss[^]*warning +.*write the report/);
  });
});

describe("the metrics that pandas computes from the rows' results @long", function () {
  this.timeout(900_000);
  useDirectory();

  const classifier = (rowOf: Parameters<typeof file>[2]) => ({ model: encoder(), ...sources(rowOf) });
  const images = path.join(root, 'deploy/examples/stripes/training');
  const jobs: Record<string, [builtin: string, parameters: () => object]> = {
    chats: ['causal-lm', () => ({ model: decoder(), ...sources(chat) })],
    'long texts, held out': [
      'causal-lm',
      () => {
        const long = (text: string, index: number) => ({ text: text.repeat(1 + (index % 7)) });
        return { model: decoder(), data: sources(long).validationData, validationSplit: 0.5, sequenceLength: 16 };
      },
    ],
    dpo: ['dpo', () => ({ model: decoder(), ...sources(pair), lora: {} })],
    rewards: [
      'reward-model',
      () => {
        const withMargin = (text: string, index: number) => ({ ...pair(text, index), margin: index % 2 });
        return { model: decoder(), ...sources(withMargin), centerRewardsCoefficient: 0.1 };
      },
    ],
    classes: ['text-classification', () => classifier(labelled)],
    'classes of a decoder, with weights': [
      'text-classification',
      () => {
        const { validationData, ...others } = sources(labelled);
        const weighted = validationData.map((each, index) => ({ path: each, weight: 1 + index }));
        return { model: decoder(), ...others, validationData: weighted };
      },
    ],
    'several labels': [
      'text-classification',
      () => classifier((text, index) => ({ text, label: classes.slice(index % 3, 2 + (index % 2)) })),
    ],
    'one logit': [
      'text-classification',
      () => ({
        model: decoder(),
        ...sources((text, index) => ({ text, label: [0, 1, 0.9][index % 3] })),
        problemType: 'multi_label_classification',
      }),
    ],
    scores: [
      'text-classification',
      () => ({ model: decoder(), ...sources((text, index) => ({ text, label: 10.5 + (index % 5) })) }),
    ],
    images: ['image-classification', () => ({ model: fixture('vit'), data: images, validationSplit: 0.5 })],
  };
  const layouts = {
    'one rank': {},
    'three ranks': { ranks: 3 },
    'three ranks with sharded weights': { ranks: 3, spec: { memory: { sharding: 'Full' } } },
  };

  for (const [name, [builtin, parameters]] of Object.entries(jobs))
    for (const [layout, options] of Object.entries(layouts))
      it(`equal the job's own for ${name}, on ${layout}`, async () => {
        const { finished, rows, page } = await run(builtin, parameters(), options);
        const script = path.join(import.meta.dirname, 'metrics.py');
        const computed = JSON.parse((await execute(transformersPython(), [script, finished.rowResults])).stdout);
        assertClose(finished.validation.metrics, computed.all);
        assert.equal(finished.sources?.length, name === 'images' ? undefined : 2);
        for (const { source, metrics } of finished.sources ?? []) {
          assert.deepEqual(Object.keys(metrics).sort(), Object.keys(finished.validation.metrics).sort());
          assertClose(metrics, computed.sources[source]);
        }
        assert.equal(new Set(rows.map((each) => `${each.file} ${each.row}`)).size, rows.length);
        assert.equal(page.match(/<bdi>/) !== null, name !== 'images');
        assert.equal(/Before training.*After step 2/s.test(page), ['causal-lm', 'dpo'].includes(builtin));
        assert.deepEqual(globSync(at('.hayate/volume/checkpoints/models/**/rows.jsonl')), []);
      });
});

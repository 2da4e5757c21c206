import assert from 'node:assert/strict';
import { parseCommand } from '../command.ts';
import { readManifests } from '../manifest.ts';
import { evaluationsOf, manifestText } from './evaluate.ts';

const trained = {
  model: 'owner/base',
  revision: 'v1',
  addedTokens: ['<x>'],
  data: { path: './train.csv', columns: { text: 'body' }, maxRows: 100 },
  lora: { rank: 4 },
  earlyStoppingPatience: 2,
};

function manifest(parameters: object = trained, name = 'tickets', program: object = { builtin: 'causal-lm' }) {
  return JSON.stringify({
    apiVersion: 'hayate.dev/v1alpha1',
    kind: 'TrainingJob',
    metadata: { name, namespace: 'team', labels: { 'kueue.x-k8s.io/queue-name': 'gpus' } },
    spec: {
      dependsOn: [{ name: 'earlier' }],
      workers: { replicas: 2 },
      training: { program, parameters, globalBatchSize: 8, epochs: 3 },
      checkpoint: { volumeClaimName: 'checkpoints', resumeFrom: 'tickets' },
    },
  });
}

const read = (...texts: string[]) =>
  readManifests(
    texts.map((text) => ({ path: '/jobs/job.yaml', text })),
    () => true,
  );

function evaluations(args: string[], ...texts: string[]) {
  const terminal = { write() {}, writeError: assert.fail, columns: () => 80 };
  const command = parseCommand(['evaluate', 'job.yaml', '--directory', '/no/runs', ...args], terminal);
  assert.ok(typeof command === 'object' && command.kind === 'evaluate');
  return evaluationsOf(command, read(...texts).jobs, '/here');
}

const parametersOf = (args: string[], parameters?: object) =>
  evaluations(['--print', ...args], manifest(parameters))[0]!.object.spec.training.parameters;

describe('hayate evaluate', () => {
  it('prints a valid job with steps: 0 and a new name, which resumes nothing and waits for nothing', () => {
    const { jobs, problems } = read(manifestText(evaluations(['--print', '--data', 'no'], manifest())));
    assert.deepEqual(problems, []);
    const { metadata, spec } = jobs[0]!.object;
    const labels = { 'kueue.x-k8s.io/queue-name': 'gpus' };
    assert.deepEqual(metadata, { name: 'tickets-eval', namespace: 'team', labels });
    const parameters = {
      model: 'job:tickets',
      lora: { rank: 4 },
      data: { path: '/here/no', columns: { text: 'body' } },
    };
    assert.deepEqual(spec, {
      workers: { replicas: 2 },
      training: { program: { builtin: 'causal-lm' }, parameters, globalBatchSize: 8, steps: 0 },
      checkpoint: { volumeClaimName: 'checkpoints' },
    });
  });

  it('replaces the validation data and the split with --data, and otherwise states them', () => {
    const separate = { model: 'a/b', data: '/a.jsonl', validationData: '/b.jsonl' };
    assert.deepEqual(parametersOf(['--data', '/c.jsonl'], separate), { model: 'job:tickets', data: '/c.jsonl' });
    assert.deepEqual(parametersOf([], separate), { ...separate, model: 'job:tickets' });
    assert.equal(parametersOf([])['validationSplit'], 0.1);
    assert.equal(parametersOf([], { ...trained, validationSplit: 30 })['validationSplit'], 30);
    assert.equal(parametersOf(['--data', 'a'], { ...trained, validationSplit: 30 })['validationSplit'], undefined);
    assert.throws(() => parametersOf([], { ...trained, validationSplit: 0 }), /name a file with --data/);
  });

  it("reads all rows of the job's own source with its layout, and new ones with the layout that its sources share", () => {
    const hub = '{ path: owner/set, split: test }';
    assert.deepEqual(parametersOf(['--data', '/jobs/train.csv', '--data', hub, '--data', 's3://b/k'])['data'], [
      { path: '/jobs/train.csv', columns: { text: 'body' } },
      { path: 'owner/set', split: 'test', columns: { text: 'body' } },
      { path: 's3://b/k', columns: { text: 'body' } },
    ]);
    assert.equal(parametersOf(['--data', '/c'], { ...trained, data: [trained.data, '/b.jsonl'] })['data'], '/c');
  });

  it('keeps the changes to the base model only if that model is scored', () => {
    assert.partialDeepStrictEqual(parametersOf(['--model', 'owner/base']), { model: 'owner/base', revision: 'v1' });
    assert.equal(parametersOf(['--model', 'job:other'])['revision'], undefined);
  });

  it("holds another model as its files have it, and only the job's base as the job does", () => {
    const qlora = { ...trained, quantization: 'nf4' };
    const tuningWith = (...args: string[]) => ['lora', 'quantization'].map((name) => parametersOf(args, qlora)[name]);
    assert.deepEqual(tuningWith('--model', 'owner/other'), [undefined, undefined]);
    assert.deepEqual(tuningWith('--model', 'owner/base'), [{ rank: 4 }, 'nf4']);
    assert.deepEqual(tuningWith(), [{ rank: 4 }, 'nf4']);
  });

  it("scores every row of the job's own file with another model too", () => {
    assert.equal(parametersOf(['--model', 'owner/base', '--data', '/jobs/train.csv'])['validationSplit'], undefined);
  });

  it('gives each evaluation on a cluster its own name, and leaves no local path that it has replaced', () => {
    const [job] = evaluations(['-n', 'team', '--data', '/volume/test.csv'], manifest(trained, 'a'.repeat(45)));
    assert.deepEqual(read(JSON.stringify(job!.object)).problems, []);
    assert.partialDeepStrictEqual(job!.object.metadata, { generateName: `${'a'.repeat(34)}-eval-` });
    assert.equal(job!.localPaths, undefined);
    assert.deepEqual(evaluations(['--submit', '--data', 'test.csv'], manifest())[0]!.localPaths, ['data']);
  });

  it('evaluates every job of the files, or the one that --job names', () => {
    const names = (...args: string[]) =>
      evaluations(['--print', ...args], manifest(trained, 'a'), manifest(trained, 'b')).map(({ name }) => name);
    assert.deepEqual([names(), names('--job', 'b')], [['a-eval', 'b-eval'], ['b-eval']]);
    assert.throws(() => names('--job', 'c'), /--job c is none of a, b/);
  });

  it('keeps long names apart that differ only at their end', () => {
    const texts = ['1', '2'].map((end) => manifest(trained, 'a'.repeat(44) + end));
    const { jobs, problems } = read(manifestText(evaluations(['--print'], ...texts)));
    assert.deepEqual([jobs.length, problems], [2, []]);
  });

  it('refuses a job that has not run here, and a program whose data it cannot replace', () => {
    assert.throws(() => evaluations([], manifest()), /tickets has not run.*npx hayate run.*add --submit/s);
    assert.throws(() => evaluations(['--data', 'typo.csv'], manifest()), /--data: .here.typo\.csv does not exist/);
    assert.throws(() => evaluations([], manifest({}, 'own', { module: './own.ts' })), /set training\.steps to 0/);
  });
});

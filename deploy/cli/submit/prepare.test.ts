import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, realpathSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { programFiles, typeProblems } from '@hayate/worker/program/program-files.ts';
import { readManifests } from '../manifest.ts';
import { type Prepared, prepare, type Submission } from './prepare.ts';

describe('prepare', () => {
  let root: string;
  beforeEach(() => {
    root = realpathSync(mkdtempSync(path.join(tmpdir(), 'hayate-submit-')));
  });
  afterEach(() => rmSync(root, { recursive: true }));

  const write = (files: Record<string, string>) => {
    for (const [name, text] of Object.entries(files)) {
      mkdirSync(path.dirname(path.join(root, name)), { recursive: true });
      writeFileSync(path.join(root, name), text);
    }
  };
  function prepared(program = 'module: ./train.ts', image = '', metadata = 'name: moons', suffix = ''): Prepared {
    const template = image === '' ? '{}' : `{spec: {containers: [{name: w, image: '${image}'}]}}`;
    const text = `{apiVersion: hayate.dev/v1alpha1, kind: TrainingJob, metadata: {${metadata}}, spec: {
      workers: {replicas: 1, template: ${template}}, training: {program: {${program}}, globalBatchSize: 1, steps: 1}}}`;
    const { jobs, problems } = readManifests([{ path: path.join(root, 'job.yaml'), text }], () => true);
    assert.deepEqual(problems, []);
    const [job] = jobs;
    assert.ok(job !== undefined);
    const files = job.relativeModule === undefined ? [] : programFiles(job.object.spec.training.program.module ?? '');
    return prepare(job, files, { namespace: 'team', suffix });
  }
  function submission(...how: Parameters<typeof prepared>): Submission {
    const result = prepared(...how);
    assert.ok(result.ok, JSON.stringify(result));
    return result.submission;
  }
  function problems(...how: Parameters<typeof prepared>): string {
    const result = prepared(...how);
    return result.ok ? '' : result.problems.join('\n');
  }
  const programOf = ({ job }: Submission) => job.spec.training.program;

  it('refuses a parameter of a built-in program that is relative to the manifest', () => {
    assert.match(problems('builtin: causal-lm}, parameters: {data: ./a.txt'), /parameters.data is a local path/);
    assert.equal(problems('builtin: causal-lm}, parameters: {data: /data/a.txt, model: owner/name'), '');
  });

  it('packs the program into a ConfigMap whose name depends on the content', () => {
    write({ 'train.ts': `import { defineTraining } from 'hayate'; import { z } from 'zod';` });
    const first = submission();
    const name = first.program?.metadata.name ?? '';
    assert.match(name, /^moons-[0-9a-f]{10}$/);
    assert.deepEqual(programOf(first), { module: 'train.ts', configMap: { name } });
    assert.deepEqual(Object.keys(first.program?.data ?? {}), ['train.ts']);
    assert.deepEqual([first.job.metadata.namespace, first.program?.metadata.namespace], ['team', 'team']);
    assert.equal(submission().program?.metadata.name, name);
    write({ 'train.ts': 'export default 1;' });
    assert.notEqual(submission().program?.metadata.name, name);
  });

  it('includes a file whose import has a comment inside the braces', () => {
    write({ 'train.ts': `import {\n  model, // two layers\n} from './model.ts';`, 'model.ts': '' });
    assert.deepEqual(Object.keys(submission().program?.data ?? {}), ['model.ts', 'train.ts']);
  });

  it('creates one ConfigMap per job with generateName, since it is deleted with its job', () => {
    write({ 'train.ts': '' });
    const [one, two] = ['aaaaa', 'bbbbb'].map((suffix) =>
      submission('module: ./train.ts', '', 'generateName: moons-', suffix),
    );
    assert.deepEqual([one?.job.metadata.name, two?.job.metadata.name], ['moons-aaaaa', 'moons-bbbbb']);
    assert.match(one?.program?.metadata.name ?? '', /^moons-aaaaa-/);
    assert.match(two?.program?.metadata.name ?? '', /^moons-bbbbb-/);
  });

  it('preserves directories and lists omitted data files', () => {
    write({
      'src/train.ts': `import '../lib/model.ts'; import sizes from './my sizes.json' with { type: 'json' };
new URL('./images.bin', import.meta.url);
// import './old.ts';`,
      'lib/model.ts': 'export const layers = 1;',
      'src/my sizes.json': '[]',
      'src/images.bin': '0',
    });
    const { program, notices, ...rest } = submission('module: src/train.ts');
    assert.equal(programOf({ program, notices, ...rest }).module, 'src/train.ts');
    assert.deepEqual(programOf({ program, notices, ...rest }).configMap?.items, [
      { key: 'lib_model.ts', path: 'lib/model.ts' },
      { key: 'src_my_sizes.json', path: 'src/my sizes.json' },
      { key: 'src_train.ts', path: 'src/train.ts' },
    ]);
    assert.equal(program?.data['lib_model.ts'], 'export const layers = 1;');
    assert.match(notices.join(), /src\/images\.bin is not uploaded/);
  });

  it('leaves the manifest unchanged if the program is not a local file', () => {
    for (const program of ['builtin: mnist', 'module: /app/train.ts', 'module: a.ts, configMap: {name: mine}']) {
      assert.equal(submission(program).program, undefined);
    }
    assert.equal(programOf(submission('module: /app/train.ts')).module, '/app/train.ts');
  });

  it("uses the job's image if the program imports packages, or suggests a Dockerfile", () => {
    write({ 'train.ts': `import _ from 'lodash'; import 'node:fs';` });
    assert.match(
      problems(),
      /train\.ts imports lodash, .*\n\n {2}FROM \S+\/hayate-worker:\S+\n {2}WORKDIR .*\n {2}COPY /,
    );
    const { program, job, notices } = submission('module: ./train.ts', 'mine:1');
    assert.equal(program, undefined);
    assert.deepEqual(job.spec.training.program, { module: './train.ts' });
    assert.match(notices.join(), /imports lodash, so the workers load it from their image mine:1/);
    assert.equal(programOf(submission('module: ./absent.ts', 'mine:1')).module, './absent.ts');
  });

  it('reports all problems that prevent packing', () => {
    assert.match(problems(), /\.\/train\.ts does not exist/);
    write({ 'train.ts': `import './model'; import '/x/y.ts'; import './link.ts';`, 'real.ts': '' });
    symlinkSync('real.ts', path.join(root, 'link.ts'));
    assert.match(problems(), /imports \.\/model, which does not exist/);
    assert.match(problems(), /imports \/x\/y\.ts; use a relative path/);
    assert.match(problems(), /imports \.\/link\.ts, which is a link to \S+real\.ts/);
    write({ 'train.ts': `// ${'x'.repeat(2 ** 20)}` });
    assert.match(problems(), /have 1\.0 MiB, and a ConfigMap holds 1 MiB; the largest is train\.ts /);
  });

  it('rejects TypeScript syntax that Node cannot strip', () => {
    write({ 'good.ts': 'const a: number = 1;', 'bad.ts': '\nenum Kind { A }', 'plain.js': 'enum' });
    const found = typeProblems(['good.ts', 'bad.ts', 'plain.js'].map((name) => path.join(root, name)));
    assert.equal(found.length, 1);
    assert.match(found[0] ?? '', /bad\.ts:2: TypeScript enum is not supported; write it in plain JavaScript/);
  });
});

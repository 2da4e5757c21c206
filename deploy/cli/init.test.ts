import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parse } from 'yaml';
import { z } from 'zod';
import example from '../examples/custom-program.ts';
import { init } from './init.ts';
import { readManifests } from './manifest.ts';

describe('hayate init', () => {
  const terminal = { cwd: '', write: () => {} };
  const read = (...file: string[]) => readFileSync(path.resolve(terminal.cwd, ...file), 'utf8');
  beforeEach(() => {
    terminal.cwd = mkdtempSync(path.join(tmpdir(), 'hayate-init-'));
  });
  afterEach(() => rmSync(terminal.cwd, { recursive: true }));

  it('writes a valid manifest for any directory name', () => {
    for (const project of ['.', '2026 My_Model!', '疾風', 'a'.repeat(100), 'no', 'y', 'null']) {
      init(project, terminal);
      const file = path.join(terminal.cwd, project, 'job.yaml');
      assert.deepEqual(readManifests([{ path: file, text: read(file) }], existsSync).problems, []);
    }
  });

  it('names the job after the directory, including its numbers', () => {
    init('run-2', terminal);
    assert.match(read('run-2', 'job.yaml'), /^ {2}name: run-2$/m);
  });

  it('links a JSON Schema that accepts the manifest and rejects a misspelled field', () => {
    init('.', terminal);
    const manifest = read('job.yaml');
    const schema = z.fromJSONSchema(
      JSON.parse(read(/\$schema=(.*)/.exec(manifest)![1]!)) as z.core.JSONSchema.JSONSchema,
    );
    schema.parse(parse(manifest));
    assert.throws(() => schema.parse(parse(manifest.replace('steps:', 'step:'))), /unrecognized_keys/);
  });

  it('prints a command that a shell can run', () => {
    let output = '';
    init("Bob's Project (1)", { ...terminal, write: (text) => (output += text) });
    const file = execFileSync('sh', ['-c', `printf %s ${/hayate run (.*)/.exec(output)![1]}`], { encoding: 'utf8' });
    assert.equal(file, "Bob's Project (1)/job.yaml");
  });

  it('writes a project that type-checks in a clone of the repository @integration', function () {
    this.timeout(120_000);
    const root = path.resolve(import.meta.dirname, '../..');
    symlinkSync(path.join(root, 'node_modules'), path.join(terminal.cwd, 'node_modules'));
    init('.', terminal);
    const paths = { hayate: [path.join(root, 'worker/api.ts')] };
    const project = path.join(terminal.cwd, 'clone.json');
    writeFileSync(project, JSON.stringify({ extends: './tsconfig.json', compilerOptions: { paths } }));
    const { status, stdout } = spawnSync(path.join(root, 'node_modules/.bin/tsc'), ['-p', project]);
    assert.equal(status, 0, String(stdout));
  });

  it('writes a program that validates only on points that it has not trained on', () => {
    type Points = Iterable<{ x: Float32Array }>;
    const { data, validation } = example as unknown as {
      data: (shard: object) => Points;
      validation: { data: () => Points };
    };
    const firstBatchOf = ([batch]: Points) =>
      Array.from({ length: batch!.x.length / 2 }, (_, at) => batch!.x.subarray(2 * at, 2 * at + 2).join());
    const samples = 200 * 64;
    const trained = new Set(
      firstBatchOf(data({ rank: 0, batchSize: samples, globalBatchSize: samples, startSample: 0 })),
    );
    const validated = firstBatchOf(validation.data());
    assert.equal(validated.length, 1000);
    assert.equal(validated.filter((point) => trained.has(point)).length, 0);
  });

  it('overwrites nothing', () => {
    writeFileSync(path.join(terminal.cwd, 'tsconfig.json'), '{}');
    init('.', terminal);
    assert.equal(read('tsconfig.json'), '{}');
    rmSync(path.join(terminal.cwd, 'program.ts'));
    assert.throws(() => init('.', terminal), /job.yaml already exists/);
    assert.ok(!readdirSync(terminal.cwd).includes('program.ts'));
  });
});

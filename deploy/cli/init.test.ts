import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parse } from 'yaml';
import { z } from 'zod';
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
    for (const project of ['.', '2026 My_Model!', '疾風', 'a'.repeat(100)]) {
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

  it('overwrites nothing', () => {
    writeFileSync(path.join(terminal.cwd, 'tsconfig.json'), '{}');
    init('.', terminal);
    assert.equal(read('tsconfig.json'), '{}');
    rmSync(path.join(terminal.cwd, 'program.ts'));
    assert.throws(() => init('.', terminal), /job.yaml already exists/);
    assert.ok(!readdirSync(terminal.cwd).includes('program.ts'));
  });
});

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { existsSync, globSync } from 'node:fs';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { promisify } from 'node:util';
import { assertExampleSucceeded } from './outcomes.ts';

const root = path.resolve(import.meta.dirname, '../..');
const hayate = path.join(root, 'deploy/cli/hayate.js');
/** Order matters: one example starts from the weights of another. `npm start` runs mnist.yaml. */
const examples = globSync('deploy/examples/*.yaml', { cwd: root, exclude: ['**/mnist.yaml'] }).toSorted();

describe('every example @e2e', () => {
  it('is discovered', () => assert.ok(examples.length >= 2));

  let directory: string;
  before(async () => {
    directory = await mkdtemp(path.join(tmpdir(), 'hayate-example-'));
  });
  after(() => rm(directory, { recursive: true, force: true }));

  for (const example of examples) {
    const tag = /digits|stripes/.test(example) ? ' @slow' : '';
    it(`runs to completion and reaches its target accuracy: ${path.basename(example)}${tag}`, async function () {
      this.timeout(240_000);
      const args = [hayate, 'run', path.join(root, example), '--json', '--directory', directory];
      const { stdout } = await promisify(execFile)(process.execPath, args, { cwd: directory });
      assertExampleSucceeded(stdout);
    });
  }

  for (const [name, file] of [
    ['embeddings', 'modules.json'],
    ['rewards', 'model.safetensors'],
  ] as const)
    it(`trains published weights, and exports them: hugging-face/${name}.yaml @long`, async function () {
      this.timeout(1_200_000);
      const run = (...args: string[]) => promisify(execFile)(process.execPath, [hayate, ...args], { cwd: directory });
      await run('run', path.join(root, `deploy/examples/hugging-face/${name}.yaml`));
      await run('export', name);
      assert.ok(existsSync(path.join(directory, name, file)));
    });
});

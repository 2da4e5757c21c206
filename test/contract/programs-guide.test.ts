import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { cp, mkdtemp, rm, symlink, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { buildTraining } from '../../worker/compile/build.ts';
import { openEngine } from '../../worker/engine/open.ts';
import { loadProgram } from '../../worker/program/load.ts';
import { parseParameters } from '../../worker/program/parameters.ts';
import { train } from '../comparison/train.ts';

const examples = path.resolve(import.meta.dirname, '../../deploy/examples');
const guide = ['programs.md', 'data.md', 'own-layers.md']
  .map((file) => readFileSync(path.resolve(import.meta.dirname, '../../docs/guides', file), 'utf8'))
  .join('\n');
const [fullProgram = '', ...parts] = [...guide.matchAll(/^```ts\n(.*?)^```$/gms)].map(([, body]) => body as string);

/** The guide's full program, with one snippet overriding the corresponding fields. */
const withPart = (part: string) => `
  import { z } from 'zod';
  import program from './whole.ts';
  import { applyLayers, csvDataset, defineTraining, imageFolder, transforms } from 'hayate';
  import { multiHeadAttention, rmsNormalization, tiedOutputHead } from 'hayate';
  import type { Layer, Tensor } from 'hayate';
  export default defineTraining({ ...program, ${part} });`;

describe('The guide to training programs', () => {
  let directory: string;
  before(async () => {
    directory = await mkdtemp(path.join(tmpdir(), 'hayate-guide-'));
    await writeFile(path.join(directory, 'whole.ts'), fullProgram);
    for (const [at, part] of parts.entries()) await writeFile(path.join(directory, `${at + 1}.ts`), withPart(part));
    for (const data of ['iris.csv', 'stripes']) {
      await cp(path.join(examples, data), path.join(directory, data), { recursive: true });
    }
  });
  after(() => rm(directory, { recursive: true }));

  it('has examples that type-check without a cast', async function () {
    this.timeout(120_000);
    assert.doesNotMatch(parts.join(), / as (never|unknown|any|typeof)\b/);
    const root = path.resolve(import.meta.dirname, '../..');
    const compilerOptions = { noUnusedLocals: false, noUnusedParameters: false, module: 'preserve' };
    const config = { extends: path.join(root, 'tsconfig.json'), compilerOptions, include: ['*.ts'] };
    await writeFile(path.join(directory, 'tsconfig.json'), JSON.stringify(config));
    await symlink(path.join(root, 'node_modules'), path.join(directory, 'node_modules'));
    const tsc = spawnSync(path.join(root, 'node_modules/.bin/tsc'), ['-p', directory], { encoding: 'utf8' });
    assert.equal(tsc.status, 0, tsc.stdout + tsc.stderr);
  });

  [fullProgram, ...parts].forEach((snippet, at) => {
    const [first = ''] = snippet.split('\n');
    it(`has a trainable example: ${at === 0 ? 'the program' : first}`, async () => {
      const file = at === 0 ? 'whole.ts' : `${at}.ts`;
      const program = await loadProgram({ module: file }, directory);
      const parameters = parseParameters(program, {});
      const engine = await openEngine('wasm');
      const request = { program, parameters, batchSize: 12, seed: 1, recycling: true, engine };
      const { losses } = await train(await buildTraining(request));
      assert.ok(losses.every(Number.isFinite), losses.join());
    });
  });
});

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { cp, mkdtemp, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { buildTraining } from '../../worker/compile/build.ts';
import { openEngine } from '../../worker/engine/open.ts';
import { loadProgram } from '../../worker/program/load.ts';
import { parseParameters } from '../../worker/program/parameters.ts';
import { train } from '../comparison/train.ts';

const examples = path.resolve(import.meta.dirname, '../../crds/examples');
const guide = ['programs.md', 'data.md']
  .map((file) => readFileSync(path.resolve(import.meta.dirname, '../../docs/guides', file), 'utf8'))
  .join('\n');
const [fullProgram = '', ...parts] = [...guide.matchAll(/^```ts\n(.*?)^```$/gms)].map(([, body]) => body as string);

/** The guide's full program, with one snippet overriding the corresponding fields. */
const withPart = (part: string) => `
  import { z } from 'zod';
  import program from './whole.ts';
  import { defineTraining, imageFolder, transforms } from 'hayate';
  import { multiHeadAttention, rmsNormalization, tiedOutputHead } from 'hayate';
  export default { ...program, ...defineTraining({ ${part} }) };`;

describe('The guide to training programs', () => {
  let directory: string;
  before(async () => {
    directory = await mkdtemp(path.join(tmpdir(), 'hayate-guide-'));
    await writeFile(path.join(directory, 'whole.ts'), fullProgram);
    for (const data of ['iris.csv', 'stripes']) {
      await cp(path.join(examples, data), path.join(directory, data), { recursive: true });
    }
  });
  after(() => rm(directory, { recursive: true }));

  [fullProgram, ...parts].forEach((snippet, at) => {
    const [first = ''] = snippet.split('\n');
    it(`has a trainable example: ${at === 0 ? 'the program' : first}`, async () => {
      const file = `${at}.ts`;
      await writeFile(path.join(directory, file), at === 0 ? fullProgram : withPart(snippet));
      const program = await loadProgram({ module: file }, directory);
      const parameters = parseParameters(program, {});
      const engine = await openEngine('wasm');
      const request = { program, parameters, batchSize: 12, seed: 1, recycling: true, engine };
      const { losses } = await train(await buildTraining(request));
      assert.ok(losses.every(Number.isFinite), losses.join());
    });
  });
});

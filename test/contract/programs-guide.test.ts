import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { cp, mkdtemp, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { buildTraining } from '../../worker/compile/build.ts';
import { openEngine } from '../../worker/engine/open.ts';
import { loadProgram } from '../../worker/program/load.ts';
import { parseParameters } from '../../worker/program/parameters.ts';
import { train } from '../comparison/trained.ts';

const examples = path.resolve(import.meta.dirname, '../../crds/examples');
const guide = readFileSync(path.resolve(import.meta.dirname, '../../docs/programs.md'), 'utf8');
const [whole = '', ...parts] = [...guide.matchAll(/^```ts\n(.*?)^```$/gms)].map(([, body]) => body as string);

/** The program with one of the parts in the place of its own. */
const withPart = (part: string) => `
  import { z } from 'zod';
  import program from './whole.ts';
  import { defineTraining, imageFolder } from 'hayate';
  export default { ...program, ...defineTraining({ ${part} }) };`;

describe('The guide to training programs', () => {
  let folder: string;
  before(async () => {
    folder = await mkdtemp(path.join(tmpdir(), 'hayate-guide-'));
    await writeFile(path.join(folder, 'whole.ts'), whole);
    for (const data of ['iris.csv', 'stripes']) {
      await cp(path.join(examples, data), path.join(folder, data), { recursive: true });
    }
  });
  after(() => rm(folder, { recursive: true }));

  [whole, ...parts].forEach((snippet, at) => {
    const [first = ''] = snippet.split('\n');
    it(`shows what can be trained: ${at === 0 ? 'the program' : first}`, async () => {
      const file = `${at}.ts`;
      await writeFile(path.join(folder, file), at === 0 ? whole : withPart(snippet));
      const program = await loadProgram({ module: file }, folder);
      const parameters = parseParameters(program, {});
      const engine = await openEngine('wasm');
      const request = { program, parameters, batchSize: 12, seed: 1, recycling: true, engine };
      const { losses } = await train(await buildTraining(request));
      assert.ok(losses.every(Number.isFinite), losses.join());
    });
  });
});

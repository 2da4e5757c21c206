import assert from 'node:assert/strict';
import { mkdtempSync, realpathSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { callProgram, ProgramError } from '../errors/program-error.ts';
import { withLocation } from './error-location.ts';
import { loadProgram } from './load.ts';

describe('withLocation', () => {
  let folder: string;
  before(() => {
    folder = realpathSync(mkdtempSync(path.join(tmpdir(), 'hayate-place-')));
  });
  after(() => rmSync(folder, { recursive: true }));

  const write = (name: string, ...lines: string[]) => {
    writeFileSync(path.join(folder, name), lines.join('\n'));
    return path.join(folder, name);
  };
  const loading = async (module: string) => {
    const error = await loadProgram({ module }, folder).catch((thrown: unknown) => thrown);
    return withLocation('', error, module).replace(`${folder}/`, '');
  };

  it('locates an unresolved import in TypeScript and JavaScript', async () => {
    write('deeper.mjs', `export const one = 1;`, `import './absent.mjs';`);
    for (const [at, [name, ...lines]] of [
      ['1', ['package.ts', `import 'no-such-package';`]],
      ['2', ['scoped.mjs', ``, `import '@no/such-package';`]],
      ['3', ['file.ts', `// absent.ts`, ``, `import { a } from './absent.ts';`]],
    ] as const) {
      assert.equal(await loading(write(name, ...lines)), ` (at ${name}:${at})`);
    }
    assert.equal(await loading(write('other.ts', `import './deeper.mjs';`)), ' (at deeper.mjs:2)');
  });

  it('locates a syntax error, including in an imported file', async () => {
    write('misspelt.mjs', `import 'node:fs';`, ``, `const a = ;`);
    assert.equal(await loading(write('well-spelt.mjs', `import './misspelt.mjs';`)), ' (at misspelt.mjs:3)');
    assert.equal(await loading(write('misspelt.ts', `const a: number = 1;`, `const b = ;`)), ' (at misspelt.ts:2)');
  });

  it('decodes URL delimiters in the file name', async () => {
    assert.equal(await loading(write('run#1.mjs', `throw new Error();`)), ' (at run#1.mjs:1:7)');
  });

  it('locates the line that threw, regardless of the caller', async () => {
    const module = write(
      'throws.ts',
      `export const rate = (step: number) => {`,
      `  throw new Error('at ' + step);`,
      `};`,
    );
    const { rate } = (await import(module)) as { rate: (step: number) => number };
    assert.throws(
      () => callProgram('learningRate', () => rate(3)),
      (error: unknown) => withLocation('', error, module) === ` (at ${module}:2:9)`,
    );
  });

  it("counts the examples as programs, unlike the rest of Hayate's deploy folder", () => {
    const deploy = path.resolve(import.meta.dirname, '../../deploy');
    const stack = `Error\n    at check (${deploy}/cli/validate.ts:1:2)\n    at model (${deploy}/examples/iris.ts:3:4)`;
    assert.equal(withLocation('', Object.assign(new Error(), { stack })), ` (at ${deploy}/examples/iris.ts:3:4)`);
  });

  it('locates the property that a message refers to if the program did not throw', () => {
    const module = write(
      'model.ts',
      `import { defineTraining } from 'hayate';`,
      `// The model: small`,
      `export default defineTraining({`,
      `  model: (tf) => undefined,`,
      `  async *data({ batchSize }) {},`,
      `  optimizer() {},`,
      `});`,
    );
    for (const [line, message] of [
      [4, 'model must return the result of tf.model'],
      [5, 'the batch of step 3: x has 12 numbers'],
      [6, 'learningRate must return a number'],
      [6, `${module} is not a training program: optimizer must be a function`],
      [3, 'loss must be one of many'],
    ] as const) {
      const error = new ProgramError('badBatch', message);
      assert.equal(withLocation('Wrong', error, module), `Wrong (at ${module}:${line})`);
    }
  });

  it('adds nothing if there is no user program', () => {
    assert.equal(withLocation('Wrong', new ProgramError('badBatch', 'data')), 'Wrong');
    assert.equal(withLocation('Wrong', 'a text'), 'Wrong');
  });
});

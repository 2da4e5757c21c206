import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { z } from 'zod';
import { ConfigurationError, ProgramError } from '../errors/program-error.ts';
import { loadProgram } from './load.ts';
import { parseParameters } from './parameters.ts';
import { programFiles } from './program-files.ts';

describe('loadProgram', () => {
  let directory: string;
  before(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-program-'));
  });
  after(() => rmSync(directory, { recursive: true }));

  const write = (name: string, text: string) => {
    writeFileSync(path.join(directory, name), text);
    return name;
  };
  const load = (module: string) => loadProgram({ module }, directory);
  const assertRejected = async (module: string, code: ProgramError['code'], ...patterns: RegExp[]) => {
    const error = await load(module).then(
      () => assert.fail('it was loaded'),
      (thrown: unknown) => thrown,
    );
    assert.ok(error instanceof ProgramError, String(error));
    assert.equal(error.code, code);
    for (const pattern of patterns) assert.match(error.message, pattern);
  };
  const program = `{
    parameters: z.object({ learningRate: z.number().positive().default(0.1), deep: z.object({ on: z.boolean() }).optional() }),
    model: (tf) => tf.sequential({ layers: [] }),
    loss: 'meanSquaredError',
    optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
    data: () => [],
  }`;
  const imports = `import { defineTraining } from 'hayate';\nimport { z } from 'zod';\n`;

  it('loads the built-in programs', async () => {
    for (const builtin of ['mnist', 'resnet50', 'gpt2'] as const) {
      assert.equal(typeof (await loadProgram({ builtin }, directory)).model, 'function');
    }
  });

  it('loads TypeScript from any directory and provides hayate and zod', async () => {
    const module = write(
      'typed.ts',
      `${imports}const rate: number = 1;\nvoid rate;\nexport default defineTraining(${program});`,
    );
    assert.equal((await load(module)).loss, 'meanSquaredError');
    assert.equal((await load(path.join(directory, module))).loss, 'meanSquaredError');
  });

  it('loads both ES modules and CommonJS from a package of type commonjs', async () => {
    const folder = path.join(directory, 'fresh');
    mkdirSync(folder);
    const [data, loss] = [`export const data = () => [];`, `exports.loss = 'hinge';`];
    const header = `import { data } from './data.ts';\nimport { loss } from './loss.js';\n${imports}`;
    const files = { 'package.json': '{ "type": "commonjs" }', 'data.ts': data, 'loss.js': loss };
    for (const [name, text] of Object.entries(files)) write(`fresh/${name}`, text);
    const definition = `defineTraining({ ...${program}, data, loss })`;
    assert.equal((await load(write('fresh/typed.ts', `${header}export default ${definition};`))).loss, 'hinge');
    assert.equal((await load(write('fresh/plain.js', `${header}export default ${definition};`))).loss, 'hinge');
    const required = `const { defineTraining } = require('hayate');\nconst { z } = require('zod');\n`;
    const common = write('fresh/common.js', `${required}module.exports = defineTraining(${program});`);
    assert.equal((await load(common)).loss, 'meanSquaredError');
  });

  it('loads JavaScript, and a plain object', async () => {
    assert.equal(
      (await load(write('plain.mjs', `import { z } from 'zod';\nexport default ${program};`))).loss,
      'meanSquaredError',
    );
  });

  it('reports the resolved path of a missing module', async () => {
    await assertRejected(
      'absent.ts',
      'moduleMissing',
      /no program at .*absent\.ts; training\.program\.module is absent\.ts, which .* hayate submit .* absolute path/,
    );
  });

  it('reports all problems with the default export at once', async () => {
    const module = write(
      'wrong.mjs',
      `export default { model: 3, loss: 'L2', data: () => [], epochs: 4, validation: 1, parameters: {} };`,
    );
    await assertRejected(
      module,
      'notAProgram',
      /model must be a function/,
      /loss must be one of softmaxCrossEntropy/,
      /optimizer must be a function: \(\) => \(\{ kind: 'adam', learningRate: 0\.001 \}\)/,
      /the program has no option epochs; the manifest has training\.steps/,
      /validation must be \{ data, everySteps, everyEpochs, metrics/,
      /parameters must be a zod schema/,
    );
    await assertRejected(write('none.mjs', 'export const x = 1;'), 'notAProgram', /no default export/);
    await assertRejected(write('text.mjs', `export default 'x';`), 'notAProgram', /is a string/);
  });

  it('reports exceptions, missing imports and syntax errors during loading', async () => {
    await assertRejected(
      write('throws.mjs', `throw new Error('no GPU at home');`),
      'moduleFailed',
      /throws\.mjs cannot be loaded: no GPU at home/,
    );
    await assertRejected(write('imports.mjs', `import 'left-pad-x';`), 'moduleFailed', /left-pad-x/);
    await assertRejected(write('part.mjs', `import 'zod/no-such-part';`), 'moduleFailed', /no-such-part/);
    await assertRejected(write('syntax.ts', 'export default {{;'), 'moduleFailed', /syntax\.ts cannot be loaded/);
    await assertRejected(
      write('train.py', 'pass'),
      'moduleFailed',
      /a program is a module in TypeScript or JavaScript$/,
    );
    await assertRejected(
      write('tf.mjs', `import * as tf from '@tensorflow/tfjs';`),
      'moduleFailed',
      /get TensorFlow\.js as their argument tf/,
    );
  });

  it('suppresses only the warnings caused by a second copy of TensorFlow.js', async () => {
    const warnings: unknown[] = [];
    const before = console.warn;
    console.warn = (text: unknown) => warnings.push(text);
    const kernel = "The kernel 'Add' for backend 'cpu' is already registered";
    write(
      'warns.mjs',
      `console.warn(${JSON.stringify(kernel)}); console.warn('3 rows have no price'); export default 1;`,
    );
    await assert.rejects(loadProgram({ module: 'warns.mjs' }, directory)).finally(() => {
      console.warn = before;
    });
    assert.deepEqual(warnings, ['3 rows have no price']);
  });

  it('imports a TypeScript file by its compiled name, unless that file exists', async () => {
    write('features.ts', `export const loss: string = 'huber';`);
    write('both.ts', 'throw new Error();');
    write('both.js', 'export {};');
    const text = `${imports}import './both.js';\nimport { loss } from './features.js';\nexport default { ...${program}, loss };`;
    assert.equal((await load(write('compiled-name.ts', text))).loss, 'huber');
    const [entry] = programFiles(path.join(directory, 'compiled-name.ts'));
    assert.deepEqual(
      entry!.imports.map(({ specifier, target }) => [specifier, path.basename(target!)]),
      [
        ['./both.js', 'both.js'],
        ['./features.ts', 'features.ts'],
      ],
    );
    await assertRejected(write('absent.ts', `import './nothing.js';`), 'moduleFailed', /nothing\.js/);
  });

  it('suggests a fix for imports of types and directories', async () => {
    await assertRejected(
      write('type.ts', `import { Batch } from 'hayate';`),
      'moduleFailed',
      /import \{ type Batch \}/,
    );
    mkdirSync(path.join(directory, 'folder'));
    await assertRejected(write('directory.ts', `import './folder';`), 'moduleFailed', /such as index\.ts$/);
  });

  it('suggests a fix for imports without an extension or attribute', async () => {
    write('layers.ts', 'export const units = 3;');
    write('sizes.json', '{}');
    await assertRejected(
      write('extension.ts', `import './layers';`),
      'moduleFailed',
      /add the file extension: layers\.ts$/,
    );
    await assertRejected(write('json.ts', `import './sizes.json';`), 'moduleFailed', /with \{ type: 'json' \}$/);
  });
});

describe('parseParameters', () => {
  const load = () => loadProgram({ builtin: 'mnist' }, '.');

  it('fills in defaults', async () => {
    assert.deepEqual(parseParameters(await load(), {}), { learningRate: 0.01 });
  });

  it('rejects unknown parameters named after Object.prototype properties', async () => {
    const program = await load();
    for (const name of Object.getOwnPropertyNames(Object.prototype)) {
      const given = Object.fromEntries([[name, 1]]);
      assert.throws(() => parseParameters(program, given), ConfigurationError, name);
    }
  });

  it('does not treat inherited properties as parameters', async () => {
    const inner = z.object({ constructor: z.number().optional(), toString: z.string().default('none') });
    const program = { ...(await load()), parameters: z.object({ valueOf: z.number().default(3), inner }) };
    const parsed = parseParameters(program, { inner: {} }) as { valueOf: unknown; inner: object };
    assert.equal(parsed.valueOf, 3);
    assert.deepEqual(Object.entries(parsed.inner), [['toString', 'none']]);
  });

  it('reports unknown parameters in nested objects and in lists', async () => {
    const layers = z.array(z.object({ units: z.int().default(1) })).optional();
    const parameters = z.object({ adam: z.object({ beta: z.number().default(0.9) }).prefault({}), layers });
    const program = { ...(await load()), parameters };
    assert.throws(
      () => parseParameters(program, { adam: { bta: 1 }, layers: [{ units: 2 }, { unit: 2 }] }),
      /parameters\.adam\.bta: .* did you mean beta\?; training\.parameters\.layers\.1\.unit: /,
    );
  });

  it('reports all invalid and unknown parameters at once', async () => {
    const program = await load();
    assert.throws(
      () => parseParameters(program, { learningRate: 'fast', learningrate: 0.1 }),
      (error: unknown) => {
        assert.ok(error instanceof ConfigurationError);
        assert.match(error.message, /training\.parameters\.learningrate: the program has no such parameter/);
        assert.match(error.message, /training\.parameters\.learningRate: /);
        assert.equal(error.problems.length, 2);
        return true;
      },
    );
  });
});

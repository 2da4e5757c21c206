import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { z } from 'zod';
import { loadProgram } from './load.ts';
import { parseParameters } from './parameters.ts';
import { ConfigurationError, ProgramError } from './program-error.ts';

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
  const refused = async (module: string, code: ProgramError['code'], ...sentences: RegExp[]) => {
    const error = await load(module).then(
      () => assert.fail('it was loaded'),
      (thrown: unknown) => thrown,
    );
    assert.ok(error instanceof ProgramError, String(error));
    assert.equal(error.code, code);
    for (const sentence of sentences) assert.match(error.message, sentence);
  };
  const program = `{
    parameters: z.object({ learningRate: z.number().positive().default(0.1), deep: z.object({ on: z.boolean() }).optional() }),
    model: (tf) => tf.sequential({ layers: [] }),
    loss: 'meanSquaredError',
    optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
    data: () => [],
  }`;
  const imports = `import { defineTraining } from 'hayate';\nimport { z } from 'zod';\n`;

  it('loads what comes with Hayate', async () => {
    for (const builtin of ['mnist', 'alexnet', 'vgg16', 'resnet50'] as const) {
      assert.equal(typeof (await loadProgram({ builtin }, directory)).model, 'function');
    }
  });

  it('loads TypeScript from any folder, which may import hayate and zod', async () => {
    const module = write(
      'typed.ts',
      `${imports}const rate: number = 1;\nvoid rate;\nexport default defineTraining(${program});`,
    );
    assert.equal((await load(module)).loss, 'meanSquaredError');
    assert.equal((await load(path.join(directory, module))).loss, 'meanSquaredError');
  });

  it('loads modules from a folder that npm init has marked as CommonJS, and CommonJS', async () => {
    const folder = path.join(directory, 'fresh');
    mkdirSync(folder);
    const [data, loss] = [`export const data = () => [];`, `exports.loss = 'hinge';`];
    const whole = `import { data } from './data.ts';\nimport { loss } from './loss.js';\n${imports}`;
    const files = { 'package.json': '{ "type": "commonjs" }', 'data.ts': data, 'loss.js': loss };
    for (const [name, text] of Object.entries(files)) write(`fresh/${name}`, text);
    const made = `defineTraining({ ...${program}, data, loss })`;
    assert.equal((await load(write('fresh/typed.ts', `${whole}export default ${made};`))).loss, 'hinge');
    assert.equal((await load(write('fresh/plain.js', `${whole}export default ${made};`))).loss, 'hinge');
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

  it('says where it looked for a module that does not exist', async () => {
    await refused(
      'absent.ts',
      'moduleMissing',
      /no program at .*absent\.ts; training\.program\.module is absent\.ts, which .* hayate submit .* whole path/,
    );
  });

  it('names everything that is wrong with a default export at once', async () => {
    const module = write(
      'wrong.mjs',
      `export default { model: 3, loss: 'L2', data: () => [], epochs: 4, validation: 1, parameters: {} };`,
    );
    await refused(
      module,
      'notAProgram',
      /model must be a function/,
      /loss must be one of softmaxCrossEntropy/,
      /optimizer must be a function: \(\) => \(\{ kind: 'adam', learningRate: 0\.001 \}\)/,
      /the program has no option epochs; the manifest has training\.steps/,
      /validation must be \{ data, everySteps, everyEpochs, metrics/,
      /parameters must be a zod schema/,
    );
    await refused(write('none.mjs', 'export const x = 1;'), 'notAProgram', /no default export/);
    await refused(write('text.mjs', `export default 'x';`), 'notAProgram', /is a string/);
  });

  it('names what a module that cannot be loaded threw, imported or misspelt', async () => {
    await refused(
      write('throws.mjs', `throw new Error('no GPU at home');`),
      'moduleFailed',
      /throws\.mjs cannot be loaded: no GPU at home/,
    );
    await refused(write('imports.mjs', `import 'left-pad-x';`), 'moduleFailed', /left-pad-x/);
    await refused(write('part.mjs', `import 'zod/no-such-part';`), 'moduleFailed', /no-such-part/);
    await refused(write('syntax.ts', 'export default {{;'), 'moduleFailed', /syntax\.ts cannot be loaded/);
    await refused(write('train.py', 'pass'), 'moduleFailed', /a program is a module in TypeScript or JavaScript$/);
    await refused(
      write('tf.mjs', `import * as tf from '@tensorflow/tfjs';`),
      'moduleFailed',
      /get TensorFlow\.js as their argument tf/,
    );
  });

  it('leaves out what a second copy of TensorFlow.js says about the first, and nothing else', async () => {
    const said: unknown[] = [];
    const before = console.warn;
    console.warn = (text: unknown) => said.push(text);
    const kernel = "The kernel 'Add' for backend 'cpu' is already registered";
    write(
      'warns.mjs',
      `console.warn(${JSON.stringify(kernel)}); console.warn('3 rows have no price'); export default 1;`,
    );
    await assert.rejects(loadProgram({ module: 'warns.mjs' }, directory)).finally(() => {
      console.warn = before;
    });
    assert.deepEqual(said, ['3 rows have no price']);
  });

  it('says how to write imports that lack an extension or an attribute', async () => {
    write('layers.ts', 'export const units = 3;');
    write('sizes.json', '{}');
    await refused(
      write('termination.ts', `import './layers';`),
      'moduleFailed',
      /the extension of the file, too: layers\.ts$/,
    );
    await refused(write('json.ts', `import './sizes.json';`), 'moduleFailed', /with \{ type: 'json' \}$/);
  });
});

describe('parseParameters', () => {
  const load = () => loadProgram({ builtin: 'mnist' }, '.');

  it('fills in defaults', async () => {
    assert.deepEqual(parseParameters(await load(), {}), { learningRate: 0.01 });
  });

  it('names an unknown parameter that is called like something every object has', async () => {
    const program = await load();
    for (const name of Object.getOwnPropertyNames(Object.prototype)) {
      const given = Object.fromEntries([[name, 1]]);
      assert.throws(() => parseParameters(program, given), ConfigurationError, name);
    }
  });

  it('takes nothing that an object inherits for a parameter that was left out', async () => {
    const inner = z.object({ constructor: z.number().optional(), toString: z.string().default('none') });
    const program = { ...(await load()), parameters: z.object({ valueOf: z.number().default(3), inner }) };
    const parsed = parseParameters(program, { inner: {} }) as { valueOf: unknown; inner: object };
    assert.equal(parsed.valueOf, 3);
    assert.deepEqual(Object.entries(parsed.inner), [['toString', 'none']]);
  });

  it('names every wrong and every unknown parameter at once', async () => {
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

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, renameSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { sourceFiles } from './program-files.ts';

describe('source files of a training program', () => {
  let root: string;
  beforeEach(() => {
    root = mkdtempSync(path.join(tmpdir(), 'hayate-program-'));
  });
  afterEach(() => rmSync(root, { recursive: true }));

  const write = (files: Record<string, string>) => {
    for (const [name, text] of Object.entries(files)) {
      mkdirSync(path.dirname(path.join(root, name)), { recursive: true });
      writeFileSync(path.join(root, name), text);
    }
  };
  const files = (module = './src/main.ts') => sourceFiles({ module }, root);

  it('include the module and its local code, JSON and worker scripts, but no packages or data', () => {
    write({
      'src/main.ts': `import { defineTraining } from '@hayate/worker/program/define.ts';
import { layers } from './model.ts';
import type { Shape } from './types.ts';
import sizes from './sizes.json' with { type: 'json' };
import 'some-package';
new Worker(new URL('./loader.ts', import.meta.url));
readFileSync(new URL('./images.bin', import.meta.url));
const late = () => import('../late.mjs');`,
      'src/model.ts': `import './main.ts'; import './missing.ts';`,
      'src/types.ts': '',
      'src/sizes.json': '[1, 2]',
      'src/loader.ts': '',
      'src/images.bin': '0',
      'late.mjs': '',
      'node_modules/some-package/index.js': '',
      'node_modules/some-package/package.json': '{"name":"some-package"}',
    });
    assert.deepEqual(
      files().map(({ file }) => file),
      ['../late.mjs', 'loader.ts', 'main.ts', 'model.ts', 'sizes.json'],
    );
  });

  it('are found in a directory whose name has URL delimiters', () => {
    write({ 'run#1?/main.ts': `import './model.ts'`, 'run#1?/model.ts': '' });
    assert.deepEqual(
      files('./run#1?/main.ts').map(({ file }) => file),
      ['main.ts', 'model.ts'],
    );
  });

  it('do not depend on their location or on ConfigMap symlinks', () => {
    write({ 'one/main.ts': `import './model.ts'`, 'one/model.ts': '' });
    const before = files('./one/main.ts');
    renameSync(path.join(root, 'one'), path.join(root, '..2026'));
    symlinkSync('..2026', path.join(root, '..data'));
    symlinkSync('..data/main.ts', path.join(root, 'main.ts'));
    assert.deepEqual(files('./main.ts'), before);
  });

  it('are unchanged after a ConfigMap is remounted in a new timestamped directory', () => {
    const mount = (time: string) => {
      write({ [`${time}/main.ts`]: `import './lib/model.ts'`, [`${time}/lib/model.ts`]: `import '../main.ts'` });
      rmSync(path.join(root, '..data'), { force: true });
      symlinkSync(time, path.join(root, '..data'));
    };
    mount('..2026_01');
    for (const name of ['main.ts', 'lib']) symlinkSync(`..data/${name}`, path.join(root, name));
    const before = files('main.ts');
    assert.deepEqual(before.map(({ file }) => file).sort(), ['lib/model.ts', 'main.ts']);
    mount('..2026_02');
    rmSync(path.join(root, '..2026_01'), { recursive: true });
    assert.deepEqual(files('main.ts'), before);
  });

  it('have digests that change only with their content', () => {
    write({ 'src/main.ts': `import './a.ts'`, 'src/a.ts': '1' });
    const before = files();
    write({ 'src/a.ts': '2' });
    assert.deepEqual(
      files().map(({ sha256 }, at) => sha256 === before[at]?.sha256),
      [false, true],
    );
  });

  it('are empty for a built-in program and for a path that is not a regular file', () => {
    assert.deepEqual(sourceFiles({ builtin: 'mnist' }, root), []);
    assert.deepEqual(files('./nowhere.ts'), []);
    execFileSync('mkfifo', [path.join(root, 'pipe.ts')]);
    assert.deepEqual(files('./pipe.ts'), []);
    write({ 'src/main.ts': `import '../pipe.ts'` });
    assert.equal(files().length, 1);
  });
});

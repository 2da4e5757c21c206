import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { exportsOf } from '../../deploy/docs/api-exports.ts';
import * as api from '../../worker/api.ts';

const root = path.resolve(import.meta.dirname, '../..');

describe('TSDoc of the hayate package', () => {
  const all = exportsOf(path.join(root, 'worker/api.ts'));
  const exampleOf = (doc: string) => doc.split('@example')[1]?.replaceAll(/^ \*/gm, '') ?? '';

  for (const { name, doc, body } of all) {
    it(`${name} has an equivalent, an example and documented fields`, () => {
      assert.match(doc, /PyTorch|Keras/);
      assert.ok(exampleOf(doc).includes(name), 'no @example uses it');
      if (name in api) assert.match(doc, /throws/);
      else assert.doesNotMatch(body, /(?<!\*\/\n)^ {2}\w+\??[:(].*;$/m);
    });
  }

  it('has examples that type-check', function () {
    this.timeout(120_000);
    const directory = mkdtempSync(path.join(tmpdir(), 'hayate-tsdoc-'));
    try {
      const names = all.map(({ name }) => (name in api ? name : `type ${name}`)).join(', ');
      for (const { name, doc } of all)
        writeFileSync(path.join(directory, `${name}.mts`), `import { ${names} } from 'hayate';${exampleOf(doc)}`);
      const config = {
        extends: path.join(root, 'tsconfig.json'),
        compilerOptions: { noUnusedLocals: false },
        include: ['*.mts'],
      };
      writeFileSync(path.join(directory, 'tsconfig.json'), JSON.stringify(config));
      symlinkSync(path.join(root, 'node_modules'), path.join(directory, 'node_modules'));
      const tsc = spawnSync(path.join(root, 'node_modules/.bin/tsc'), ['-p', directory], { encoding: 'utf8' });
      assert.equal(tsc.status, 0, tsc.stdout + tsc.stderr);
    } finally {
      rmSync(directory, { recursive: true });
    }
  });
});

import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import * as api from '../../worker/api.ts';

const root = path.resolve(import.meta.dirname, '../..');

interface Export {
  name: string;
  doc: string;
  /** The indented lines of the declaration. */
  body: string;
}

const declaration = /(?:^\/\*\*((?:(?!\*\/)[\s\S])*)\*\/\n)?^export (?:async )?\w+ (\w+).*\n((?: .*\n)*)/gm;
const reexport = /^export (?:type )?(?:\*|\{([^}]*)\})(?: from '(.*)')?;/gm;

/** The declarations that a module exports, following re-exports. Fails if one cannot be found. */
function exportsOf(file: string): Export[] {
  const text = readFileSync(file, 'utf8');
  const from = (specifier = '') => exportsOf(path.resolve(path.dirname(file), specifier));
  const own = [...text.matchAll(declaration)].map(([, doc = '', name = '', body = '']) => ({ name, doc, body }));
  const lists = [...text.matchAll(reexport)];
  assert.equal(own.length + lists.length, text.match(/^export /gm)?.length, `${file} has an unknown form of export`);
  const others = lists.flatMap(([, names, specifier]) => {
    if (names === undefined) return from(specifier);
    return (names.match(/\b(?!type\b)\w+/g) ?? []).map((name) => {
      const source = specifier ?? new RegExp(`^import [^;]*\\b${name}\\b[^;]*'(.*)';`, 'm').exec(text)?.[1];
      return from(source).find((each) => each.name === name) ?? assert.fail(`${source} does not declare ${name}`);
    });
  });
  return [...own, ...others];
}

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

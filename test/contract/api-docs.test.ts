import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { exportsOf } from '../../deploy/tools/docs/api-exports.ts';
import * as api from '../../worker/api.ts';

const root = path.resolve(import.meta.dirname, '../..');

describe('TSDoc of the hayate package', () => {
  const all = exportsOf(path.join(root, 'worker/api.ts'));
  const exampleOf = (doc: string) => doc.split('@example')[1]?.replaceAll(/^ \*/gm, '') ?? '';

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

// These read the page as text, so that they do not share a mistake with its generator.
describe('Program API reference', () => {
  const page = readFileSync(path.join(root, 'docs/reference/program-api.md'), 'utf8');
  const sections = [...page.matchAll(/^#{2,3} (?:\w+ )?(\w+)\n\n```ts\n(.*?)^```$/gms)].map(
    ([, name = '', signature = '']) => ({ name, signature }),
  );

  it('has a section for every export, and for every type that a signature uses', () => {
    const standard =
      'ArrayLike AsyncIterable Float32Array Int32Array Iterable IteratorResult Omit Pick Promise Readonly Record';
    const others =
      'Parameters Partial RegExp ReturnType Uint8Array URL Tf DataTf LayersModel Shape TfSymbolicTensor TfTensor ProgramError';
    const known = new Set([...sections.map(({ name }) => name), ...`${standard} ${others}`.split(' ')]);
    const used = sections.flatMap(({ signature }) => {
      const code = signature.replaceAll(/\/\*\*.*?\*\/|'.*?'|`.*?`/gs, '');
      const typeParameters = /^[\w ]+<(.*)>/.exec(code)?.[1]?.match(/(?<=^|, |const )\w+/g) ?? ([] as string[]);
      typeParameters.push(...(code.match(/(?<=\[)\w+(?= in )|(?<=: <)\w+/g) ?? []));
      return (code.match(/(?<![.\w])[A-Z]\w*/g) ?? []).filter((name) => !typeParameters.includes(name));
    });
    assert.deepEqual([...new Set([...Object.keys(api), ...used]).difference(known)], []);
  });

  it('has a docstring for every field', () => {
    const undocumented = sections.flatMap(({ name, signature }) =>
      [...signature.matchAll(/(?<!\*\/\n)^ +(?:readonly )?(\w+)\??[:(].*;$/gm)]
        .filter(([, field]) => field !== 'kind')
        .map(([, field]) => `${name}.${field}`),
    );
    assert.deepEqual(undocumented, []);
  });

  it('gives the default of every option, or says when it is required', () => {
    const options = sections.filter(({ name }) => /(Options|Schedule|Program)$/.test(name));
    const lacking = options.flatMap(({ name, signature }) =>
      [...signature.matchAll(/(?:\/\*\*((?:(?!\*\/).)*)\*\/\s+|^ +\| \{ [^\n]*?)(\w+)\?:/gms)]
        .filter(([, doc = '']) => !/default|required/i.test(doc))
        .map(([, , field]) => `${name}.${field}`),
    );
    assert.deepEqual(lacking, []);
  });
});

import assert from 'node:assert/strict';
import { existsSync, globSync, readFileSync } from 'node:fs';
import path from 'node:path';

const root = path.resolve(import.meta.dirname, '../..');

/** The ways to name a script relative to the current file, which the type checker takes for ordinary text. */
const patterns = [
  /\$\{import\.meta\.dirname\}\/([\w./-]+\.(?:ts|js|py))\b/g,
  /new URL\('([\w./-]+\.(?:ts|js|py))', import\.meta\.url\)/g,
  /\(import\.meta\.dirname, '([\w./-]+\.(?:ts|js|py))'\)/g,
];

describe('scripts that are named in strings', () => {
  it('exist in the tests and benchmarks that CI does not run', () => {
    const files = globSync('{crds,operator,worker,deploy,charts,test}/**/*.ts', {
      cwd: root,
      exclude: ['**/node_modules'],
    });
    const named = files.flatMap((file) => {
      const text = readFileSync(path.join(root, file), 'utf8');
      if (!/@(gpu|cluster|long)\b/.test(text) && !/^test\/(bench|cluster|gpu)\//.test(file)) return [];
      const matches = patterns.flatMap((pattern) => [...text.matchAll(pattern)]);
      return matches.map(([, relative]) => ({ file, target: path.join(path.dirname(file), relative!) }));
    });
    assert.ok(named.some(({ file }) => file.endsWith('nccl/nccl.test.ts')));
    assert.deepEqual(
      named.filter(({ target }) => !existsSync(path.join(root, target))),
      [],
    );
  });
});

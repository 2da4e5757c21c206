import assert from 'node:assert/strict';
import { mkdirSync, mkdtempDisposableSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { sourceDigest } from './source-digest.ts';

function digestOf(files: Record<string, string>): string {
  using root = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-sources-'));
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(path.dirname(path.join(root.path, name)), { recursive: true });
    writeFileSync(path.join(root.path, name), text);
  }
  return sourceDigest(root.path, ['worker']);
}

describe('sourceDigest', () => {
  const files = { 'worker/a.ts': 'a', 'worker/deep/b.ts': 'b' };

  it('is the same in another folder, with other tests, packages and build products', () => {
    const others = ['a.test.ts', 'testing/c.ts', 'node_modules/d.js', 'deep/prebuilt/e.node', '.DS_Store', '../f.md'];
    const extra = Object.fromEntries(others.map((name) => [`worker/${name}`, 'x']));
    assert.equal(digestOf({ ...extra, ...files }), digestOf(files));
  });

  it('changes if a file is edited, renamed or added', () => {
    const renamed = { 'worker/a.ts': 'a', 'worker/b.ts': 'b' };
    const variants = [files, { ...files, 'worker/deep/b.ts': 'B' }, renamed, { ...files, 'worker/c.ts': '' }];
    assert.equal(new Set(variants.map(digestOf)).size, variants.length);
  });
});

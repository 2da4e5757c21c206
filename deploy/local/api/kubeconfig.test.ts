import assert from 'node:assert/strict';
import { lstatSync, mkdtempSync, readdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { writeKubeconfig } from './kubeconfig.ts';

describe('The kubeconfig, which holds the secret of the API,', () => {
  let directory: string;
  let path: string;

  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'kubeconfig-'));
    path = join(directory, 'kubeconfig');
  });
  afterEach(() => rmSync(directory, { recursive: true }));

  const mode = (): string => (lstatSync(path).mode & 0o777).toString(8);

  it('is readable only by its owner, even if it replaces a world-readable file', () => {
    writeKubeconfig(path, 'new');
    assert.equal(mode(), '600');
    rmSync(path);
    writeFileSync(path, 'old', { mode: 0o644 });
    writeKubeconfig(path, 'new');
    assert.equal(mode(), '600');
    assert.equal(readFileSync(path, 'utf8'), 'new');
    assert.deepEqual(readdirSync(directory), ['kubeconfig']);
  });

  it('replaces a symlink without touching its target', () => {
    const other = join(directory, 'other');
    writeFileSync(other, 'of somebody else');
    symlinkSync(other, path);
    writeKubeconfig(path, 'new');
    assert.equal(readFileSync(other, 'utf8'), 'of somebody else');
    assert.ok(lstatSync(path).isFile());
    assert.equal(mode(), '600');
  });
});

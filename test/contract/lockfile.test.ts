import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import path from 'node:path';

interface Locked {
  link?: boolean;
  integrity?: string;
  bin?: Record<string, string>;
  os?: string;
  cpu?: string;
}

const file = path.resolve(import.meta.dirname, '../../package-lock.json');

describe('The lockfile', () => {
  const { packages } = JSON.parse(readFileSync(file, 'utf8')) as { packages: Record<string, Locked> };

  it('has a Node binary for every supported platform', () => {
    const platforms = Object.values(packages).flatMap(({ bin, os, cpu }) =>
      bin?.['node'] === undefined ? [] : `${os}-${cpu}`,
    );
    assert.deepEqual(platforms.sort(), ['darwin-arm64', 'darwin-x64', 'linux-arm64', 'linux-x64']);
  });

  it('carries the digest of every package that is fetched, for all platforms', () => {
    // Everything else is a folder of this repository.
    const fetched = Object.entries(packages).filter(([at, { link }]) => at.includes('node_modules/') && link !== true);
    assert.ok(fetched.length > 0);
    const without = fetched.filter(([, { integrity = '' }]) => !integrity.startsWith('sha512-')).map(([at]) => at);
    // npm leaves a digest out for a package that the platform of whoever installs does not need:
    // take the entries out of the file and let `npm install --package-lock-only` add them again.
    assert.deepEqual(without, []);
  });
});

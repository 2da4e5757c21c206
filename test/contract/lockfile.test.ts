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

  it('has an integrity hash for every downloaded package, on all platforms', () => {
    // All other entries are workspaces of this repository.
    const fetched = Object.entries(packages).filter(([at, { link }]) => at.includes('node_modules/') && link !== true);
    assert.ok(fetched.length > 0);
    const without = fetched.filter(([, { integrity = '' }]) => !integrity.startsWith('sha512-')).map(([at]) => at);
    // npm omits the hash of packages for other platforms. To fix this, remove their entries and run `npm install
    // --package-lock-only`.
    assert.deepEqual(without, []);
  });
});

import assert from 'node:assert/strict';
import { mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { version } from '@hayate/crds/version.ts';
import { dist, kubectl, operatorNamespace, run } from '../kubernetes.ts';
import { startRegistry } from '../registry.ts';
import { runRelease } from '../release.ts';

describe('npm run release', () => {
  let directory: string;
  before(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-release-test-'));
  });
  after(() => rmSync(directory, { recursive: true }));

  it('writes its files with checksums', async () => {
    const files = [`hayate-${version}.tgz`, `hayate-chart-${version}.tgz`, 'install.yaml', 'trainingjob.schema.json'];
    const checked = await run('env', ['--chdir', dist, 'sha256sum', '--check', 'SHA256SUMS']);
    assert.equal(checked, files.map((file) => `${file}: OK\n`).join(''));
  });

  it('puts third-party notices into the npm package and the images', async () => {
    const file = 'THIRD_PARTY_NOTICES.txt';
    const notice = /^zod@\S+ \(MIT\)\n\nMIT License/m;
    assert.match(await run('tar', ['-xOf', path.join(dist, `hayate-${version}.tgz`), `package/${file}`]), notice);
    assert.match(
      await kubectl('exec', '--namespace', operatorNamespace, 'deployment/hayate-operator', '--', 'cat', file),
      notice,
    );
  });

  it('names all missing tools before it builds anything', async () => {
    await assert.rejects(runRelease(['--registry', 'localhost:1'], { PATH: directory, HELM: '', CONTAINER_TOOL: '' }), {
      stdout: '',
      stderr: /^release failed: no container tool works .*\nhelm was not found; .*\n$/,
    });
  });

  it('explains a refused push, and writes no files @slow', async () => {
    const output = path.join(directory, 'dist');
    using registry = await startRegistry({ directory, isReadOnly: true });
    const args = ['--registry', `localhost:${registry.port}/ml`, '--output', output, '--images', 'operator'];
    const release = runRelease(args);
    await assert.rejects(release, { stderr: /\nrelease failed: \S+ could not be pushed; .*buildah login .*\n$/ });
    assert.deepEqual(readdirSync(output), []);
  });
});

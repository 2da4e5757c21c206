import assert from 'node:assert/strict';
import { appendFileSync, cpSync, mkdtempSync, readdirSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { version } from '@hayate/crds/version.ts';
import { buildImage, digestKey } from '../../../deploy/tools/release/image.ts';
import { findTools } from '../../../deploy/tools/release/tools.ts';
import { dist, kubectl, operatorNamespace, registry as released, run } from '../kubernetes.ts';
import { startRegistry } from '../registry.ts';
import { runRelease } from '../release.ts';

const root = path.resolve(import.meta.dirname, '../../..');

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

  for (const target of ['operator', 'worker']) {
    it(`labels the ${target}'s image with a new digest although all its layers are cached`, async () => {
      const image = `localhost/relabelled-${target}`;
      await buildImage(findTools(process.env), { root, target, image, sourceDigest: 'other' });
      const { OCIv1 } = JSON.parse(await run('buildah', ['inspect', '--type=image', image]));
      assert.equal(OCIv1.config.Labels[digestKey], 'other');
    });
  }

  describe('of a version that the registry has', () => {
    const release = (checkout: string, prefix: string) => {
      const options = ['--registry', prefix, '--output', path.join(directory, 'again'), '--images', 'operator'];
      return run(process.execPath, [path.join(checkout, 'deploy/tools/release/main.ts'), ...options]);
    };
    let changed: string;
    before(() => {
      changed = path.join(directory, 'changed');
      for (const name of [
        '.npmrc',
        'package.json',
        'package-lock.json',
        'charts',
        'crds',
        'deploy',
        'operator',
        'worker',
      ])
        cpSync(path.join(root, name), path.join(changed, name), { recursive: true });
      symlinkSync(path.join(root, 'node_modules'), path.join(changed, 'node_modules'));
      appendFileSync(path.join(changed, 'worker/main.ts'), '// A change.\n');
    });

    it('refuses changed code, and says how to raise the version', async () => {
      const stderr = /already has the chart of version \S+, from other code\. Nothing was pushed.*npm version/s;
      await assert.rejects(release(changed, released), { stderr });
    });

    it('completes an interrupted release, but only with the same code @slow', async () => {
      const prefix = `${released}/interrupted`;
      const [from, to] = [released, prefix].map((each) => `${each}/hayate-operator:${version}`);
      await run('buildah', ['push', '--tls-verify=false', from!, `docker://${to}`]);
      await assert.rejects(release(changed, prefix), { stderr: /already has \S+hayate-operator.* from other code/ });

      const output = await release(root, prefix);
      assert.match(output, /hayate-operator\S+ is already released.*pushing the chart.*Released Hayate/s);
      assert.doesNotMatch(output, /(building|pushing) \S+hayate-operator/);
    });

    it('pushes nothing if the registry does not answer', async () => {
      const stopped = await startRegistry({ directory });
      stopped[Symbol.dispose]();
      await assert.rejects(release(root, `localhost:${stopped.port}/ml`), { stderr: /cannot tell whether/ });
    });
  });

  it('explains a refused push, and has written its files @slow', async () => {
    const output = path.join(directory, 'dist');
    using registry = await startRegistry({ directory, isReadOnly: true });
    const args = ['--registry', `localhost:${registry.port}/ml`, '--output', output, '--images', 'operator'];
    const release = runRelease(args);
    await assert.rejects(release, { stderr: /\nrelease failed: \S+ could not be pushed; .*buildah login .*\n$/ });
    assert.ok(readdirSync(output).includes('SHA256SUMS'));
  });
});

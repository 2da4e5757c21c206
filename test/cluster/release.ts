import { execFile } from 'node:child_process';
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { promisify } from 'node:util';
import { version } from '@hayate/crds/version.ts';
import { Buildah } from './buildah.ts';
import { cacheDirectory } from './cache.ts';
import { buildNodeImage } from './node-image.ts';
import { startRegistry } from './registry.ts';
import { UnavailableError } from './requirements.ts';

const root = path.resolve(import.meta.dirname, '../..');
const execute = promisify(execFile);
const dockerfile = readFileSync(path.join(root, 'deploy/images/Dockerfile'), 'utf8');
export const baseImage = /^ARG NODE_IMAGE=(.*)$/m.exec(dockerfile)?.[1] ?? '';

/** A release of this checkout. Serving `directory` on `port` makes its references valid again. */
export interface TestRelease extends Disposable {
  directory: string;
  port: number;
  /** For the tests: the HAYATE_TEST_* variables, and what `npm run release` needs. */
  env: Record<string, string>;
}

/** Runs `npm run release`. If it fails, the error has its `stderr`. */
export function runRelease(args: readonly string[], env: NodeJS.ProcessEnv = {}): Promise<{ stdout: string }> {
  const main = path.join(root, 'deploy/tools/release/main.ts');
  return execute(process.execPath, [main, ...args], { env: { ...process.env, ...env }, maxBuffer: 2 ** 26 });
}

/**
 * Releases to a registry on loopback, and adds a user's image built from deploy/examples/Dockerfile. Requires root,
 * buildah and mmdebstrap.
 */
export async function releaseLocally(binaries: string, images: readonly string[]): Promise<TestRelease> {
  const buildah = await openBuildah(new Date());
  using cleanup = new DisposableStack();
  const directory = mkdtempSync(path.join(tmpdir(), 'hayate-registry-'));
  const remove = () => rmSync(directory, { recursive: true });
  cleanup.defer(remove);
  using server = await startRegistry({ directory });
  const [registry, dist] = [`localhost:${server.port}/ml`, path.join(directory, 'dist')];
  const workerImage = `${registry}/hayate-worker:${version}`;
  const env = {
    ...buildah.env,
    HELM: path.join(binaries, 'helm'),
    HAYATE_TEST_REGISTRY: registry,
    HAYATE_TEST_DIST: dist,
    HAYATE_TEST_WORKER_IMAGE: workerImage,
  };
  console.log(`releasing the chart and the images ${images.join(', ')} to ${registry}`);
  await runRelease(['--registry', registry, '--output', dist, '--images', ...images], env);

  const [examples, custom] = [path.join(root, 'deploy/examples'), `${registry}/custom-program:1`];
  await buildah.build(custom, path.join(examples, 'Dockerfile'), examples, '--from', workerImage);
  await buildah.push(custom);
  cleanup.move();
  return { directory, port: server.port, env, [Symbol.dispose]: remove };
}

/** Its storage has {@link baseImage}. Layers are cached until the end of the month, to pick up Debian updates. */
export async function openBuildah(now: Date): Promise<Buildah> {
  const [cache, month] = [cacheDirectory('images'), now.toISOString().slice(0, 7)];
  mkdirSync(path.join(cache, month), { recursive: true });
  for (const other of readdirSync(cache)) {
    if (!/^\d{4}-\d{2}$/.test(other) || other === month) continue;
    // buildah may leave its storage mounted, and the layers of builds in it.
    await execute('umount', ['--recursive', path.join(cache, other, 'storage/overlay')]).catch(() => {});
    rmSync(path.join(cache, other), { recursive: true });
  }
  const buildah = new Buildah(path.join(cache, month));
  if (await buildah.has(baseImage)) return buildah;
  console.log('building a base image from Debian packages');
  await buildNodeImage(buildah, baseImage).catch((cause: Error) => {
    throw new UnavailableError(`The base image could not be built: ${cause.message}`, { cause });
  });
  return buildah;
}

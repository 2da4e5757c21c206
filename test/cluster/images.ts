import { spawnSync } from 'node:child_process';
import { mkdirSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import path from 'node:path';
import { Buildah } from './buildah.ts';
import { buildNodeImage } from './node-image.ts';
import { UnavailableError } from './requirements.ts';

const root = path.resolve(import.meta.dirname, '../..');
const { version } = JSON.parse(readFileSync(path.join(root, 'package.json'), 'utf8')) as { version: string };

/** Names of the images on the node. */
export const images = {
  operator: `localhost/hayate-operator:${version}`,
  worker: `localhost/hayate-worker:${version}`,
  /** A user image, built from crds/examples/Dockerfile. */
  ownProgram: `localhost/custom-program:${version}`,
};

/**
 * Builds {@link images} from this checkout and returns the directory with their archives. Requires root, buildah and
 * mmdebstrap. Layers are cached in `cache` until the end of the month, to pick up Debian updates.
 */
export async function buildImages(cache: string, now: Date, log: (line: string) => void): Promise<string> {
  const month = now.toISOString().slice(0, 7);
  const directory = path.join(cache, month);
  mkdirSync(directory, { recursive: true });
  for (const other of readdirSync(cache)) {
    if (!/^\d{4}-\d{2}$/.test(other) || other === month) continue;
    spawnSync('umount', [path.join(cache, other, 'storage/overlay')]); // buildah leaves it mounted
    rmSync(path.join(cache, other), { recursive: true });
  }
  const buildah = new Buildah(directory);
  const dockerfile = path.join(root, 'deploy/images/Dockerfile');
  const base = /^ARG NODE_IMAGE=(.*)$/m.exec(readFileSync(dockerfile, 'utf8'))?.[1] ?? '';
  if (!(await buildah.has(base))) {
    log('building a base image from Debian packages');
    await buildNodeImage(buildah, base).catch((cause: Error) => {
      throw new UnavailableError(`The base image could not be built: ${cause.message}`, { cause });
    });
  }
  for (const target of ['operator', 'worker'] as const) {
    log(`building ${images[target]}`);
    await buildah.build(images[target], dockerfile, root, '--target', target);
  }
  const examples = path.join(root, 'crds/examples');
  await buildah.build(images.ownProgram, path.join(examples, 'Dockerfile'), examples, '--from', images.worker);

  const archives = path.join(directory, 'archives');
  mkdirSync(archives, { recursive: true });
  for (const [name, image] of Object.entries(images)) await buildah.save(image, path.join(archives, `${name}.tar`));
  return archives;
}

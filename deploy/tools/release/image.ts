import path from 'node:path';
import { version } from '@hayate/crds/version.ts';
import { run, type Tools } from './tools.ts';

/** The label of the images, and the annotation of the chart, that holds the digest of their sources. */
export const digestKey = 'dev.hayate.source-digest';

export interface ImageBuild {
  root: string;
  /** A stage of deploy/images/Dockerfile. */
  target: string;
  image: string;
  sourceDigest: string;
}

/** Builds an image, and labels it with the version and the digest. @throws ReleaseError if the build fails */
export async function buildImage({ containerTool }: Tools, build: ImageBuild): Promise<void> {
  const { root, target, image, sourceDigest } = build;
  const args = [
    `--file=${path.join(root, 'deploy/images/Dockerfile')}`,
    `--target=${target}`,
    `--tag=${image}`,
    `--label=org.opencontainers.image.version=${version}`,
    `--label=${digestKey}=${sourceDigest}`,
    `--build-arg=SOURCE_DIGEST=${sourceDigest}`,
  ];
  // Unlike Docker and Podman, Buildah caches no layers by default.
  if (path.basename(containerTool) === 'buildah') args.push('--layers');
  await run([containerTool, 'build', ...args, root], `${image} could not be built; see above. Nothing was pushed`);
}

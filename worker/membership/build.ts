import path from 'node:path';
import { sourceDigest } from '@hayate/crds/source-digest.ts';
import { version } from '@hayate/crds/version.ts';

let build: string | undefined;

/**
 * Names the code that this worker runs, such as `0.9.0 (build 3f2a9c41d07b)`. The version alone would not do, because
 * two images with one tag can hold different code.
 */
export function ownBuild(): string {
  const root = path.resolve(import.meta.dirname, '../..');
  build ??= `${version} (build ${sourceDigest(root, ['crds', 'worker']).slice(0, 12)})`;
  return build;
}

import { execFileSync, spawnSync } from 'node:child_process';
import path from 'node:path';
import type * as Release from '../release.ts';
import { UnavailableError } from '../requirements.ts';

/** The previous release: the last commit that calls itself 0.11.0. */
const previous = 'ef6bfc82af290c69b75ab713698a14ef63c46043';
const root = path.resolve(import.meta.dirname, '../../..');

/**
 * Extracts the previous release from Git's history into the empty folder `checkout`, and releases it by its own code.
 * @throws UnavailableError in a shallow clone
 */
export async function releasePrevious(checkout: string, binaries: string): Promise<Release.TestRelease> {
  const hasHistory = spawnSync('git', ['cat-file', '-e', previous], { cwd: root }).status === 0;
  if (!hasHistory) throw new UnavailableError('The clone lacks the previous release; run git fetch --unshallow.');
  // Its release runs with this checkout's packages, and installs its own into the images.
  const copy = 'cp -alT "$0/node_modules" node_modules || cp -aT "$0/node_modules" node_modules';
  const extract = `git -C "$0" archive ${previous} | tar -x && (${copy})`;
  execFileSync('sh', ['-c', extract, root], { cwd: checkout, stdio: 'inherit' });
  const { releaseLocally } = (await import(path.join(checkout, 'test/cluster/release.ts'))) as typeof Release;
  return await releaseLocally(binaries, ['operator', 'worker']);
}

import { createHash } from 'node:crypto';
import { readdirSync, readFileSync } from 'node:fs';
import path from 'node:path';
import type { Release } from './release.ts';

/** Paths of the native engine's files, shared by all of a user's checkouts. */
export interface CachePaths {
  root: string;
  /** Directory with TensorFlow's libraries and headers. Created atomically. */
  library: string;
  download: string;
  /** Build directory of the addon for this checkout's sources. The build is complete once `addon` exists. */
  addonDirectory: string;
  addon: string;
}

/** Root of the addon's C++ sources and include paths. */
export const sourceDirectory = path.resolve(import.meta.dirname, '../native/addon');

/** FMA contraction is disabled so that results are bitwise identical on every machine. */
export const compilerFlags: readonly string[] = [
  '-std=c++17',
  '-O3',
  '-ffp-contract=off',
  '-fPIC',
  '-shared',
  '-fvisibility=hidden',
  '-Wall',
  '-DNAPI_VERSION=8',
  '-DNODE_ADDON_API_CPP_EXCEPTIONS',
  // Without this flag, throwing in a terminating worker thread would abort the process.
  '-DNODE_API_SWALLOW_UNTHROWABLE_EXCEPTIONS',
];

/** The cache is under XDG_CACHE_HOME, else HOME/.cache, else /var/cache. */
export function cacheRoot(env: Readonly<Record<string, string | undefined>>): string {
  const home = env['HOME'];
  return path.join(env['XDG_CACHE_HOME'] || (home ? path.join(home, '.cache') : '/var/cache'), 'hayate', 'native');
}

export function cachePaths(env: Readonly<Record<string, string | undefined>>, release: Release): CachePaths {
  const root = cacheRoot(env);
  const addonDirectory = path.join(root, `addon-${addonKey(release)}`);
  return {
    root,
    library: path.join(root, release.name),
    download: path.join(root, `${release.name}.download`),
    addonDirectory,
    addon: path.join(addonDirectory, 'hayate.node'),
  };
}

/** Lists the addon's C++ files. Node loads `loader`, which loads `engine` and TensorFlow. */
export function addonSources(): { loader: string; engine: string[] } {
  const files = filesOfAddon().filter((name) => name.endsWith('.cc'));
  const loader = path.join('node', 'loader.cc');
  const engine = files.filter((name) => name !== loader).map((name) => path.join(sourceDirectory, name));
  return { loader: path.join(sourceDirectory, loader), engine };
}

/** Paths of an addon's source files, relative to `directory`. */
export function filesOfAddon(directory = sourceDirectory): string[] {
  const entries = readdirSync(directory, { recursive: true, withFileTypes: true });
  const files = entries.filter((entry) => entry.isFile());
  return files.map((file) => path.relative(directory, path.join(file.parentPath, file.name))).sort();
}

function addonKey(release: Release): string {
  const hash = createHash('sha256').update(JSON.stringify([release.name, release.sha256, compilerFlags]));
  for (const name of filesOfAddon()) hash.update(name).update(readFileSync(path.join(sourceDirectory, name)));
  return hash.digest('hex').slice(0, 16);
}

import { mkdir, rename, rm, symlink } from 'node:fs/promises';
import path from 'node:path';
import { fileURLToPath } from 'node:url';
import { addonSources, type CachePaths, cachePaths, compilerFlags, sourceDirectory } from './cache.ts';
import { runCommand } from './command.ts';
import type { Release } from './release.ts';

/**
 * Compiles an addon variant into `caches`, against the library in `installed`. Set XDG_CACHE_HOME to `caches` to use
 * it.
 */
export async function compileVariant(
  installed: CachePaths,
  release: Release,
  nodeHeaders: string,
  caches: string,
  flags: readonly string[],
): Promise<void> {
  const paths = cachePaths({ XDG_CACHE_HOME: caches }, release);
  await mkdir(paths.root, { recursive: true });
  await symlink(installed.library, paths.library);
  await compileAddon(paths, nodeHeaders, flags);
}

/** Compiles the addon against TensorFlow's library and adds it to the cache atomically. */
export async function compileAddon(paths: CachePaths, nodeHeaders: string, flags = compilerFlags): Promise<void> {
  await rm(paths.addonDirectory, { recursive: true, force: true });
  await mkdir(paths.addonDirectory, { recursive: true });
  const { loader, engine } = addonSources();
  const include = path.join(paths.library, 'include');
  const addonApi = path.dirname(fileURLToPath(import.meta.resolve('node-addon-api')));
  const directories = [include, nodeHeaders, addonApi];
  const headers = ['-I', sourceDirectory, ...directories.flatMap((directory) => ['-isystem', directory])];
  const libraries = ['libtensorflow_cc.so.2', 'libtensorflow_framework.so.2'].map((name) =>
    path.join(paths.library, name),
  );
  const search = `-Wl,-rpath,$ORIGIN/${path.relative(paths.addonDirectory, paths.library)}`;
  const target = path.join(paths.addonDirectory, 'engine.so');
  await runCommand('g++', [...flags, ...headers, ...engine, ...libraries, search, '-o', target]);
  const partial = `${paths.addon}.partial`;
  await runCommand('g++', [...flags, ...headers, loader, '-ldl', search, '-o', partial]);
  await rename(partial, paths.addon);
}

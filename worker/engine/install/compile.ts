import { mkdir, rename, rm, symlink } from 'node:fs/promises';
import path from 'node:path';
import { fileURLToPath } from 'node:url';
import { addonSources, type CachePaths, cachePaths, compilerFlags, sourceFolder } from './cache.ts';
import { runCommand } from './command.ts';
import type { Release } from './release.ts';

/**
 * Compiles an addon variant into `caches`, against the library in `installed`. Set XDG_CACHE_HOME to `caches` to use
 * it.
 */
export async function compileElsewhere(
  installed: CachePaths,
  release: Release,
  nodeHeaders: string,
  caches: string,
  variant: Variant,
): Promise<void> {
  const paths = cachePaths({ XDG_CACHE_HOME: caches }, release);
  await mkdir(paths.root, { recursive: true });
  await symlink(installed.library, paths.library);
  await compileAddon(paths, nodeHeaders, variant);
}

/** Build overrides for tests. */
interface Variant {
  /** Replaces {@link compilerFlags}. */
  flags: readonly string[];
  /** Replaces the engine sources from {@link addonSources}. */
  engine?: readonly string[];
}

/** Compiles the addon against TensorFlow's library and adds it to the cache atomically. */
export async function compileAddon(paths: CachePaths, nodeHeaders: string, variant?: Variant): Promise<void> {
  await rm(paths.addonFolder, { recursive: true, force: true });
  await mkdir(paths.addonFolder, { recursive: true });
  const sources = addonSources(paths.device);
  const { loader } = sources;
  const { flags = compilerFlags, engine = sources.engine } = variant ?? {};
  const include = path.join(paths.library, 'include');
  const addonApi = path.dirname(fileURLToPath(import.meta.resolve('node-addon-api')));
  const folders = [include, path.join(include, 'external', 'farmhash_archive', 'src'), nodeHeaders, addonApi];
  const own = ['-I', sourceFolder, `-DHAYATE_SOURCES="${sourceFolder}"`];
  const headers = [...own, ...folders.flatMap((folder) => ['-isystem', folder])];
  const libraries = ['libtensorflow_cc.so.2', 'libtensorflow_framework.so.2'].map((name) =>
    path.join(paths.library, name),
  );
  const search = `-Wl,-rpath,$ORIGIN/${path.relative(paths.addonFolder, paths.library)}`;
  const target = path.join(paths.addonFolder, 'engine.so');
  await runCommand('g++', [...flags, ...headers, ...engine, ...libraries, search, '-o', target]);
  const partial = `${paths.addon}.partial`;
  await runCommand('g++', [...flags, ...headers, loader, '-ldl', search, '-o', partial]);
  await rename(partial, paths.addon);
}

import { existsSync } from 'node:fs';
import { type CachePaths, cachePaths } from './cache.ts';
import { compileAddon } from './compile.ts';
import { InstallError } from './install-error.ts';
import { withLock } from './lock.ts';
import { inspectMachine, type MissingComponents, missingPrerequisites } from './machine.ts';
import type { Release } from './release.ts';
import { installLibrary } from './wheel.ts';

/**
 * Installs the native engine into the cache: downloads TensorFlow and compiles the addon. Skips what is installed.
 * @throws {@link InstallError} listing all missing prerequisites.
 */
export async function installEngine(
  release: Release,
  env: Readonly<Record<string, string | undefined>>,
  log: (line: string) => void,
): Promise<CachePaths> {
  const paths = cachePaths(env, release);
  const waiting = () => log('waiting for another process to finish installing the engine');
  await withLock(`native ${paths.root}`.slice(-90), () => installMissing(release, paths, env, log), waiting);
  return paths;
}

async function installMissing(
  release: Release,
  paths: CachePaths,
  env: Readonly<Record<string, string | undefined>>,
  log: (line: string) => void,
): Promise<void> {
  const needs = missingComponents(release, paths);
  if (needs.diskBytes === 0 && !needs.addon) return;
  const machine = await inspectMachine(paths.root, env);
  const problems = missingPrerequisites(machine, needs);
  if (problems.length > 0) throw new InstallError(problems);
  log(`installing into ${paths.root}`);
  if (needs.diskBytes > 0) await installLibrary(release, paths, log);
  if (needs.addon) {
    log('compiling the addon');
    await compileAddon(paths, machine.nodeHeaders as string);
  }
}

/** Determines which components are missing from the cache. */
export function missingComponents(release: Release, paths: CachePaths): MissingComponents {
  return { diskBytes: existsSync(paths.library) ? 0 : release.diskBytes, addon: !existsSync(paths.addon) };
}

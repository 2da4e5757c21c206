import { existsSync } from 'node:fs';
import { type CachePaths, cachePaths } from './cache.ts';
import { compileAddon } from './compile.ts';
import { cudaDiskBytes, installCuda, isCudaInstalled, missingWheels, sizeOf } from './cuda/install.ts';
import { cudaLibraryBytes, cudaVersion, cudaWheels } from './cuda/wheels.ts';
import { InstallError } from './install-error.ts';
import { withLock } from './lock.ts';
import { inspectMachine, type MissingComponents, missingPrerequisites } from './machine.ts';
import type { Release } from './release.ts';
import { installLibrary } from './wheel.ts';

/**
 * Installs the native engine into the cache: downloads TensorFlow and, for GPUs, CUDA, then compiles the addon. Skips
 * components that are already installed.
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
  const needs = await missingComponents(release, paths);
  if (!needs.library && !needs.addon && needs.cudaBytes === undefined) return;
  const machine = await inspectMachine(paths.root, env);
  const problems = missingPrerequisites(release, machine, needs);
  if (problems.length > 0) throw new InstallError(problems);
  for (const line of announcement(release, paths.root, needs)) log(line);
  if (needs.library) await installLibrary(release, paths, log);
  if (needs.cudaBytes !== undefined) await installCuda(paths.root, paths.library, cudaWheels, log);
  if (needs.addon) {
    log('compiling the addon');
    await compileAddon(paths, machine.nodeHeaders as string);
  }
}

/** Determines which components are missing from the cache. */
export async function missingComponents(release: Release, paths: CachePaths): Promise<MissingComponents> {
  const needs = { library: !existsSync(paths.library), addon: !existsSync(paths.addon) };
  if (release.device === 'cpu' || (await isCudaInstalled(paths.root, paths.library, cudaWheels))) return needs;
  return { ...needs, cudaBytes: cudaDiskBytes(missingWheels(paths.root, cudaWheels), cudaWheels) };
}

/** Describes the download sizes and the destination. */
function announcement(release: Release, root: string, needs: MissingComponents): string[] {
  const mb = (bytes: number) => `${(bytes / 1e6).toFixed(0)} MB`;
  const lines: string[] = [];
  if (needs.library) lines.push(`${release.package} ${release.version}: ${mb(release.bytes)} to download`);
  const missing = needs.cudaBytes === undefined ? [] : missingWheels(root, cudaWheels);
  if (missing.length > 0) {
    const size = `${mb(sizeOf(missing))} in ${missing.length} files to download`;
    lines.push(`CUDA ${cudaVersion} libraries: ${size}, ${mb(cudaLibraryBytes)} unpacked`);
  }
  return lines.length === 0 ? [] : [...lines, `installing into ${root}`];
}

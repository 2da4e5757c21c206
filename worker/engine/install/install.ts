import { existsSync } from 'node:fs';
import { mkdir, rename } from 'node:fs/promises';
import path from 'node:path';
import { fileURLToPath } from 'node:url';
import { runCommand } from './command.ts';
import { InstallError } from './install-error.ts';
import { withLock } from './lock.ts';
import { inspectMachine, type MissingComponents, missingPrerequisites } from './machine.ts';
import { directoryOf, diskBytesOf, installWheels, missingWheels } from './wheel-set.ts';
import { filesOfAddon, type XlaPaths, xlaCompilerFlags, xlaPaths, xlaSourceDirectory } from './xla/paths.ts';
import { includeDirectories } from './xla/wheels.ts';

/**
 * Installs the plugin for `device`, unless HAYATE_XLA_PLUGIN names one, and compiles the addon.
 * @throws {@link InstallError} listing all missing prerequisites.
 */
export async function installXla(
  device: 'cpu' | 'gpu',
  env: Readonly<Record<string, string | undefined>>,
  log: (line: string) => void,
): Promise<XlaPaths> {
  const paths = xlaPaths(env, device);
  const { root, addon, plugin, wheels } = paths;
  if (paths.isExternal && !existsSync(plugin)) {
    throw new InstallError([`HAYATE_XLA_PLUGIN names ${plugin}, which does not exist; correct it or unset it.`]);
  }
  if (existsSync(addon) && existsSync(plugin)) return paths;
  const install = async () => {
    const machine = await inspectMachine(root, env);
    const missing = missingWheels(root, wheels);
    const problems = missingPrerequisites(machine, missingXlaComponents(paths));
    if (problems.length > 0) throw new InstallError(problems);
    if (missing.length > 0) {
      const megabytes = missing.reduce((sum, { bytes }) => sum + bytes, 0) / 1e6;
      log(`${megabytes.toFixed(0)} MB to download, installing into ${root}`);
    }
    await installWheels(root, wheels, log);
    if (existsSync(addon)) return;
    log('compiling the addon');
    await compileXlaAddon(addon, directoryOf(root, wheels), machine.nodeHeaders as string);
  };
  await withLock(`${root} xla`.slice(-90), install, () => log('waiting for another process to finish installing XLA'));
  return paths;
}

export function missingXlaComponents({ root, wheels, addon }: XlaPaths): MissingComponents {
  return { diskBytes: diskBytesOf(missingWheels(root, wheels)), addon: !existsSync(addon) };
}

/** Creates `target` atomically. `wheelDirectory` contains XLA's headers. */
export async function compileXlaAddon(
  target: string,
  wheelDirectory: string,
  nodeHeaders: string,
  flags = xlaCompilerFlags,
): Promise<void> {
  const addonApi = path.dirname(fileURLToPath(import.meta.resolve('node-addon-api')));
  const headers = [...includeDirectories.map((name) => path.join(wheelDirectory, name)), nodeHeaders, addonApi];
  const includes = ['-I', xlaSourceDirectory, ...headers.flatMap((directory) => ['-isystem', directory])];
  // A unity build parses the headers only once.
  const sources = filesOfAddon(xlaSourceDirectory)
    .filter((name) => name.endsWith('.cc'))
    .flatMap((name) => ['-include', path.join(xlaSourceDirectory, name)]);
  await mkdir(path.dirname(target), { recursive: true });
  const partial = `${target}.partial`;
  await runCommand('g++', [...flags, ...includes, ...sources, '-x', 'c++', '/dev/null', '-ldl', '-o', partial]);
  await rename(partial, target);
}

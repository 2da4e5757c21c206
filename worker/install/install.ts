import { existsSync } from 'node:fs';
import { InstallError } from './install-error.ts';
import { withLock } from './lock.ts';
import { inspectMachine, type MissingComponents, missingPrerequisites } from './machine.ts';
import { directoryOf, diskBytesOf, installWheels, missingWheels, type WheelSet, wheelsToDownload } from './wheel.ts';
import { compileXlaAddon } from './xla/compile.ts';
import { type XlaPaths, xlaPaths } from './xla/paths.ts';
import { headerWheels } from './xla/wheels.ts';

/**
 * Installs XLA's plugin for `device`, unless HAYATE_XLA_PLUGIN is set. Compiles the addon, unless it is prebuilt. Both
 * files are created atomically, and the engine counts as installed only once both exist.
 * @throws {@link InstallError} listing all missing prerequisites.
 */
export async function installXla(
  device: 'cpu' | 'gpu',
  env: NodeJS.ProcessEnv,
  log: (line: string) => void,
): Promise<XlaPaths> {
  const paths = xlaPaths(env, device);
  const { root, addon, plugin } = paths;
  if (paths.isExternal && !existsSync(plugin)) {
    throw new InstallError([`HAYATE_XLA_PLUGIN names ${plugin}, which does not exist; correct it or unset it.`]);
  }
  if (existsSync(addon) && existsSync(plugin)) return paths;
  const install = async () => {
    const machine = await inspectMachine(root, env);
    const problems = missingPrerequisites(machine, missingXlaComponents(paths));
    if (problems.length > 0) throw new InstallError(problems);
    const sets = requiredWheels(paths);
    const bytes = wheelsToDownload(root, sets).reduce((sum, wheel) => sum + wheel.bytes, 0);
    if (bytes > 0) log(`${(bytes / 1e6).toFixed(0)} MB to download, installing into ${root}`);
    await installWheels(root, sets, log);
    if (existsSync(addon)) return;
    log('compiling the addon');
    await compileXlaAddon(addon, { xla: directoryOf(root, headerWheels), node: machine.nodeHeaders! });
  };
  await withLock(`${root} xla`.slice(-90), install, () => log('waiting for another process to finish installing XLA'));
  return paths;
}

export function missingXlaComponents(paths: XlaPaths): MissingComponents {
  const missing = requiredWheels(paths).flatMap((set) => missingWheels(paths.root, set));
  return { diskBytes: diskBytesOf(missing), addon: !existsSync(paths.addon) };
}

function requiredWheels({ wheels, addon }: XlaPaths): WheelSet[] {
  return [...(wheels === undefined ? [] : [wheels]), ...(existsSync(addon) ? [] : [headerWheels])];
}

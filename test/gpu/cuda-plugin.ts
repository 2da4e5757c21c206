import path from 'node:path';
import { cacheRoot } from '../../worker/install/cache.ts';
import { directoryOf, installWheels } from '../../worker/install/wheel.ts';
import { isInstalled } from '../../worker/install/xla/paths.ts';
import { pluginFiles, pluginWheels } from '../../worker/install/xla/wheels.ts';

/**
 * The environment in which XLA compiles for GPUs. If the plugin is not installed, this downloads it into a directory of
 * its own, so that other tests still see a machine without it.
 */
export async function withCudaPlugin(env: NodeJS.ProcessEnv): Promise<NodeJS.ProcessEnv> {
  if (isInstalled(env, 'gpu')) return env;
  const root = cacheRoot(env, 'deviceless');
  await installWheels(root, [pluginWheels.gpu], (line) => console.log(`      ${line}`));
  return { ...env, HAYATE_XLA_PLUGIN: path.join(directoryOf(root, pluginWheels.gpu), pluginFiles.gpu) };
}

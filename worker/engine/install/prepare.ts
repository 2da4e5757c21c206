import { existsSync } from 'node:fs';
import { checkGpuSupport } from './cuda/gpu-support.ts';
import { doctor } from './doctor.ts';
import { installXla } from './install.ts';
import { InstallError } from './install-error.ts';
import { installProblem } from './installed.ts';
import { inspectMachine } from './machine.ts';
import { probeInSubprocess } from './probe.ts';
import { xlaPaths } from './xla/paths.ts';

/** After its C++ sources change, a clone has the plugin but no addon, and CPU jobs fall back to WASM. */
export function outdatedAddonWarning(env: Readonly<Record<string, string | undefined>>): string | undefined {
  const { plugin, addon, isExternal } = xlaPaths(env, 'cpu');
  if (env['HAYATE_ENGINE'] || isExternal || !existsSync(plugin) || existsSync(addon)) return undefined;
  return "XLA's addon is not compiled for these sources, so CPU jobs use the wasm engine; run npx hayate install cpu";
}

/** Implements `hayate install` and `hayate doctor`. Returns the exit code. */
export async function prepareEngine(
  command: 'cpu' | 'gpu' | 'doctor',
  env: Readonly<Record<string, string | undefined>>,
  log: (line: string) => void,
  logError: (line: string) => void,
  platform = `${process.platform}-${process.arch}`,
): Promise<number> {
  if (platform !== 'linux-x64') {
    logError(`XLA requires linux-x64, and this machine is ${platform}; use the default wasm engine here`);
    return 1;
  }
  if (command === 'doctor') return (await doctor(env, probeInSubprocess, log)) ? 0 : 1;
  try {
    const { root } = await installXla(command, env, log);
    const loadProblem = installProblem(env, command);
    if (loadProblem !== undefined) throw new InstallError([loadProblem]);
    if (command === 'cpu') {
      log(`XLA for CPUs is ready in ${root} and is now the default engine; set HAYATE_ENGINE=wasm to opt out`);
      return 0;
    }
    log(`XLA for GPUs is ready in ${root}`);
    const { problems } = checkGpuSupport(await inspectMachine(root, env));
    for (const problem of problems) log(`no GPU is usable on this machine: ${problem}`);
    return 0;
  } catch (error) {
    if (!(error instanceof InstallError)) throw error;
    for (const problem of error.problems) logError(problem);
    return 1;
  }
}

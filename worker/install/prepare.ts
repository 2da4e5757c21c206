import { existsSync } from 'node:fs';
import { cacheRoot } from './cache.ts';
import { gpuSupportProblems } from './cuda/gpu-support.ts';
import { doctor } from './doctor.ts';
import { installXla } from './install.ts';
import { InstallError } from './install-error.ts';
import { inspectMachine } from './machine.ts';
import { probeInSubprocess } from './probe.ts';
import { xlaPaths } from './xla/paths.ts';

/** Warns if the XLA addon must be rebuilt because its C++ sources changed. Until then, local jobs use wasm. */
export function upgradeWarnings(env: NodeJS.ProcessEnv): string[] {
  const { plugin, addon, isExternal } = xlaPaths(env, 'cpu');
  if (env['HAYATE_ENGINE'] || isExternal || !existsSync(plugin) || existsSync(addon)) return [];
  return ["XLA's addon is not compiled for these sources, so CPU jobs use the wasm engine; run npx hayate install cpu"];
}

export async function prepareEngine(
  command: 'cpu' | 'gpu' | 'doctor',
  env: NodeJS.ProcessEnv,
  log: (line: string) => void,
  logError: (line: string) => void,
  platform = `${process.platform}-${process.arch}`,
): Promise<number> {
  if (platform !== 'linux-x64') {
    logError(`XLA requires linux-x64, and this machine is ${platform}; use the default wasm engine here`);
    return 1;
  }
  if (command === 'doctor') return (await doctor(env, log)) ? 0 : 1;
  try {
    const { root } = await installXla(command, env, log);
    const probed = await probeInSubprocess(command, env);
    if (probed.problem !== undefined) throw new InstallError([probed.problem]);
    if (command === 'cpu') {
      log(`XLA for CPUs is ready in ${root} and is now the default engine; set HAYATE_ENGINE=wasm to opt out`);
      return 0;
    }
    log(`XLA for GPUs is ready in ${root}`);
    const problems = gpuSupportProblems(await inspectMachine(root, env));
    for (const problem of problems) log(`no GPU is usable on this machine: ${problem}`);
    return 0;
  } catch (error) {
    const { syscall, message } = error as NodeJS.ErrnoException;
    if (error instanceof InstallError) for (const problem of error.problems) logError(problem);
    else if (syscall === undefined) throw error;
    else logError(`cannot install into ${cacheRoot(env)} (${message}); set XDG_CACHE_HOME to a writable directory`);
    return 1;
  }
}

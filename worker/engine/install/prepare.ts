import { checkGpuSupport } from './cuda/gpu-support.ts';
import { doctor } from './doctor.ts';
import { installEngine } from './install.ts';
import { InstallError } from './install-error.ts';
import { installXla } from './install-xla.ts';
import { type InstallTarget, installProblem } from './installed.ts';
import { inspectMachine } from './machine.ts';
import { probeInSubprocess } from './probe.ts';
import { cpuRelease } from './release.ts';

/** Implements `hayate native`. Returns the exit code. */
export async function prepareEngine(
  command: InstallTarget | 'doctor',
  env: Readonly<Record<string, string | undefined>>,
  log: (line: string) => void,
  logError: (line: string) => void,
  platform = `${process.platform}-${process.arch}`,
): Promise<number> {
  if (platform !== 'linux-x64') {
    logError(`the native engine requires linux-x64, and this machine is ${platform}; use the default wasm engine here`);
    return 1;
  }
  if (command === 'doctor') return (await doctor(env, probeInSubprocess, log)) ? 0 : 1;
  try {
    const { root } = await (command === 'cpu'
      ? installEngine(cpuRelease, env, log)
      : installXla(command === 'gpu' ? 'gpu' : 'cpu', env, log));
    if (command === 'cpu') {
      log(`the native engine is ready in ${root} and is now the default; set HAYATE_ENGINE=wasm to opt out`);
      return 0;
    }
    const loadProblem = installProblem(env, command);
    if (loadProblem !== undefined) throw new InstallError([loadProblem]);
    if (command === 'xla') {
      log(`the XLA engine for CPUs is ready in ${root}; set HAYATE_ENGINE=xla to use it`);
      return 0;
    }
    log(`the XLA engine for GPUs is ready in ${root}`);
    const { problems } = checkGpuSupport(await inspectMachine(root, env));
    for (const problem of problems) log(`no GPU is usable on this machine: ${problem}`);
    return 0;
  } catch (error) {
    if (!(error instanceof InstallError)) throw error;
    for (const problem of error.problems) logError(problem);
    return 1;
  }
}

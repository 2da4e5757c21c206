import { gpuVerdict } from './cuda/verdict.ts';
import { doctor } from './doctor.ts';
import { stage } from './install.ts';
import { InstallError } from './install-error.ts';
import { inspectMachine } from './machine.ts';
import { probeApart } from './probe.ts';
import { cpuRelease, gpuRelease } from './release.ts';

/** `cpu` and `gpu` install the native engine for that device. `doctor` reports what is installed. */
export type Preparation = 'cpu' | 'gpu' | 'doctor';

/** Implements `hayate native`. Returns the exit code. */
export async function prepareEngine(
  what: Preparation,
  env: Readonly<Record<string, string | undefined>>,
  say: (line: string) => void,
  complain: (line: string) => void,
  platform = `${process.platform}-${process.arch}`,
): Promise<number> {
  if (platform !== 'linux-x64') {
    complain(`the native engine requires linux-x64, and this machine is ${platform}; use the default wasm engine here`);
    return 1;
  }
  if (what === 'doctor') return (await doctor(env, probeApart, say)) ? 0 : 1;
  try {
    const { root } = await stage(what === 'cpu' ? cpuRelease : gpuRelease, env, say);
    if (what === 'cpu') {
      say(`the native engine is ready in ${root} and is now the default; set HAYATE_ENGINE=wasm to opt out`);
      return 0;
    }
    say(`the native engine for GPUs is ready in ${root}`);
    const { problems } = gpuVerdict(await inspectMachine(root, env));
    for (const problem of problems) say(`no GPU is usable on this machine: ${problem}`);
    return 0;
  } catch (error) {
    if (!(error instanceof InstallError)) throw error;
    for (const problem of error.problems) complain(problem);
    return 1;
  }
}

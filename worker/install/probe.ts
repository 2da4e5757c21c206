import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import type { NcclProbe } from './cuda/nccl.ts';
import { type LoadedPlugin, loadPlugin, reinstallAdvice } from './xla/load.ts';

export interface Probe {
  /** The PJRT version. Set only if loading succeeded. */
  version?: string;
  problem?: string;
  /** GPU only. */
  nccl?: NcclProbe;
}

function probeInProcess(device: 'cpu' | 'gpu', env: NodeJS.ProcessEnv): Probe {
  try {
    const plugin = loadPlugin(device, env);
    return { version: `PJRT ${plugin.version}`, ...(device === 'gpu' && { nccl: probeNccl(plugin) }) };
  } catch (error) {
    return { problem: (error as Error).message };
  }
}

function probeNccl({ addon, cuda }: LoadedPlugin): NcclProbe {
  try {
    return { version: addon.ncclVersion(cuda.nccl) };
  } catch (error) {
    return { problem: (error as Error).message };
  }
}

/** Loads the native XLA addon in a subprocess, so that a crash does not end this process. */
export async function probeInSubprocess(device: 'cpu' | 'gpu', env: NodeJS.ProcessEnv): Promise<Probe> {
  try {
    const { stdout } = await promisify(execFile)(process.execPath, [import.meta.filename, device], { env });
    return JSON.parse(stdout.trim().split('\n').at(-1) ?? '') as Probe;
  } catch (error) {
    const { signal, code } = error as { signal?: string; code?: string | number };
    // The crash may come from a truncated library file, which causes SIGBUS. So advise the user to reinstall.
    const problem = `the process that loaded XLA exited with ${signal ?? code ?? 'no output'}`;
    return { problem: `${problem}; ${reinstallAdvice(device, env)}` };
  }
}

if (import.meta.main) {
  console.log(JSON.stringify(probeInProcess(process.argv[2] as 'cpu' | 'gpu', process.env)));
}

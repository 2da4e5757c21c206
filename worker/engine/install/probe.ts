import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import type { Addon } from './addon-api.ts';
import type { NcclProbe } from './cuda/nccl.ts';
import { loadAddon } from './load.ts';
import { type Release, releaseOf } from './release.ts';

/** The result of trying to load an addon. */
export interface Probe {
  /** Version of TensorFlow, if it was loaded. */
  version?: string;
  problem?: string;
  /** GPU release only. */
  nccl?: NcclProbe;
}

/** Loads the addon in this process. */
export function probeInProcess(release: Release, env: Readonly<Record<string, string | undefined>>): Probe {
  try {
    const addon = loadAddon(release, env);
    return { version: addon.version(), ...(release.device === 'gpu' && { nccl: probeNccl(addon) }) };
  } catch (error) {
    return { problem: messageOf(error) };
  }
}

function probeNccl(addon: Addon): NcclProbe {
  try {
    return { version: addon.ncclVersion() };
  } catch (error) {
    return { problem: messageOf(error) };
  }
}

function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/**
 * Loads the addon in a subprocess. This isolates crashes, and keeps a second release from binding to the libraries of
 * the first.
 */
export async function probeInSubprocess(release: Release): Promise<Probe> {
  try {
    const { stdout } = await promisify(execFile)(process.execPath, [import.meta.filename, release.device]);
    return JSON.parse(stdout.trim().split('\n').at(-1) ?? '') as Probe;
  } catch (error) {
    const { signal, code } = error as { signal?: string; code?: string | number };
    return { problem: `the process that loaded it exited with ${signal ?? code ?? 'no output'}` };
  }
}

if (import.meta.main) {
  console.log(JSON.stringify(probeInProcess(releaseOf(process.argv[2] === 'gpu' ? 'gpu' : 'cpu'), process.env)));
}

import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import type { Addon } from './addon-api.ts';
import type { NcclProbe } from './cuda/nccl.ts';
import { loadAddon } from './load.ts';
import { type Release, releaseOf } from './release.ts';

/** What happened when an addon was loaded. */
export interface Probe {
  /** Version of TensorFlow, if it was loaded. */
  version?: string;
  problem?: string;
  /** Only for the release for GPUs. */
  nccl?: NcclProbe;
}

/** Loads the addon in this process. */
export function probeHere(release: Release, env: Readonly<Record<string, string | undefined>>): Probe {
  try {
    const addon = loadAddon(release, env);
    return { version: addon.version(), ...(release.device === 'gpu' && { nccl: probeNccl(addon) }) };
  } catch (error) {
    return { problem: sentenceOf(error) };
  }
}

function probeNccl(addon: Addon): NcclProbe {
  try {
    return { version: addon.ncclVersion() };
  } catch (error) {
    return { problem: sentenceOf(error) };
  }
}

function sentenceOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/**
 * Loads the addon in a process of its own. In one process, the second release would get the libraries of the first. And if a library
 * aborts, only that process ends.
 */
export async function probeApart(release: Release): Promise<Probe> {
  try {
    const { stdout } = await promisify(execFile)(process.execPath, [import.meta.filename, release.device]);
    return JSON.parse(stdout.trim().split('\n').at(-1) ?? '') as Probe;
  } catch (error) {
    const { signal, code } = error as { signal?: string; code?: string | number };
    return { problem: `a process that loads it ends with ${signal ?? code ?? 'no answer'}` };
  }
}

if (import.meta.main) {
  console.log(JSON.stringify(probeHere(releaseOf(process.argv[2] === 'gpu' ? 'gpu' : 'cpu'), process.env)));
}

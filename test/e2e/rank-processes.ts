import { existsSync, readdirSync, readFileSync } from 'node:fs';
import type { WorkerProcess } from './worker-group.ts';

/** PIDs of a multi-process worker's children, ordered by rank. */
export function rankPids({ pid }: WorkerProcess): number[] {
  const children = readdirSync('/proc').filter((name) => read(`/proc/${name}/status`).includes(`\nPPid:\t${pid}\n`));
  return children.map(Number).sort((a, b) => localRankOf(a) - localRankOf(b));
}

/** Zero-based local rank of a process. NaN for the launcher. */
export function localRankOf(pid: number): number {
  return Number(/HAYATE_PROCESS=(\d+)/.exec(read(`/proc/${pid}/environ`))?.[1]);
}

function read(file: string): string {
  try {
    return readFileSync(file, 'utf8');
  } catch {
    return '';
  }
}

export function isAlive(pid: number): boolean {
  return existsSync(`/proc/${pid}`) && !read(`/proc/${pid}/status`).includes('State:\tZ');
}

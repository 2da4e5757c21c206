import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { availableParallelism } from 'node:os';
import path from 'node:path';
import { readOptional } from '@hayate/crds/optional-input.ts';
import type { Logger } from 'pino';
import { containerCoresVariable } from '../../data/loader/sizing.ts';
import { localRankCount } from '../../engine/threads.ts';
import { gpuOf } from './gpu.ts';

export interface NumaHost {
  /** The file system root, which contains `sys` and `proc`. */
  root: string;
  pid: number;
  /** `os.availableParallelism()` */
  cores: number;
  /** Returns the command's output. Throws if it fails. */
  run: (command: string, args: string[]) => string;
}

const thisHost = (): NumaHost => ({
  root: '/',
  pid: process.pid,
  cores: availableParallelism(),
  run: (command, args) => execFileSync(command, args, { encoding: 'utf8', timeout: 30_000, stdio: 'pipe' }),
});

/**
 * Binds this process to the CPUs of its GPU's NUMA node, like `torchrun --numa-binding=node`. Call this before the
 * engine starts, so that Linux allocates the engine's memory on that node too. Does nothing if binding would leave this
 * rank less than its share of the pod's CPUs. That happens if the pod's CPUs are mostly on another NUMA node.
 */
export function bindToNumaNode(env: NodeJS.ProcessEnv, log: Pick<Logger, 'info' | 'warn'>, host = thisHost()): void {
  const { root, pid, cores, run } = host;
  const nodes = parseList(readOptional(path.join(root, 'sys/devices/system/node/has_cpu'))).length;
  if (nodes < 2) return;
  try {
    const query = ['--query-gpu=pci.bus_id', '--format=csv,noheader', `--id=${gpuOf(0, env)}`];
    // Strip leading zeros to match sysfs: nvidia-smi pads the PCI domain to eight digits, but sysfs pads it to four.
    const busId = run('nvidia-smi', query)
      .trim()
      .toLowerCase()
      .replace(/^0{1,4}/, '');
    const local = new Set(
      parseList(readFileSync(path.join(root, 'sys/bus/pci/devices', busId, 'local_cpulist'), 'utf8')),
    );
    const status = readFileSync(path.join(root, 'proc/self/status'), 'utf8');
    const allowed = parseList(/^Cpus_allowed_list:(.*)$/m.exec(status)?.[1] ?? '');
    const cpus = allowed.filter((cpu) => local.has(cpu));
    if (cpus.length === allowed.length) return;
    if (cpus.length < Math.floor(cores / Math.min(nodes, localRankCount(env))))
      return log.info(`not binding to the GPU's NUMA node, which has only ${cpus.length} of this worker's CPUs`);
    run('taskset', ['--all-tasks', '--cpu-list', '--pid', cpus.join(','), String(pid)]);
    env[containerCoresVariable] = String(cores);
    log.info(`bound to the ${cpus.length} CPUs of the NUMA node of GPU ${busId}`);
  } catch (error) {
    log.warn(`could not bind to the GPU's NUMA node, which may slow down data loading: ${(error as Error).message}`);
  }
}

/** Parses Linux's list format, such as `0-3,8`. */
function parseList(text: string): number[] {
  return [...text.matchAll(/(\d+)(?:-(\d+))?/g)].flatMap(([, first, last = first]) =>
    Array.from({ length: Number(last) - Number(first) + 1 }, (_, at) => Number(first) + at),
  );
}

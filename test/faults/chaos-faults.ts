import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtempSync, rmSync, statfsSync } from 'node:fs';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Cluster } from '@hayate/local/cluster.ts';
import type { OutageProxy } from '../../worker/io/storage/testing/outage-proxy.ts';
import { jobOf, rankOf, workerPids } from '../e2e/local-cluster.ts';
import { dropPackets } from './namespaces.ts';

const outages = ['reset', 'hang', 'unavailable', 'lostResponse'] as const;

export interface Fault {
  kind: 'kill' | 'pause' | 'networkOutage' | 's3Outage' | 'fullDisk';
  rank: number;
  signal: NodeJS.Signals;
  outage: (typeof outages)[number];
  /** Otherwise the fault may hit the recovery from the previous one. */
  waitsForCheckpoint: boolean;
  delayMs: number;
  durationMs: number;
}

/** Each kind occurs equally often, in random order. A third of the faults last longer than `timeoutMs`. */
export function planFaults(
  kinds: readonly Fault['kind'][],
  count: number,
  timeoutMs: number,
  random: () => number,
): Fault[] {
  const pick = <T>(values: readonly T[]) => values[Math.floor(random() * values.length)] as T;
  return Array.from({ length: count }, (_, at) => ({ kind: kinds[at % kinds.length]!, order: random() }))
    .sort((a, b) => a.order - b.order)
    .map(({ kind }, at) => ({
      kind,
      rank: pick([0, 1]),
      signal: pick(['SIGKILL', 'SIGKILL', 'SIGTERM'] as const),
      outage: pick(outages),
      waitsForCheckpoint: random() < 0.6 || at === 0,
      delayMs: Math.round((random() * timeoutMs) / 3),
      durationMs: Math.round(timeoutMs * (random() / 3 + pick([0.05, 0.05, 1.1]))),
    }));
}

export interface Target {
  cluster: Cluster;
  name: string;
  /** The job's checkpoint.directory. */
  directory: string;
  proxy: OutageProxy | undefined;
}

/** Resolves once the fault has hit the job and has ended. */
export async function inject(fault: Fault, target: Target): Promise<void> {
  switch (fault.kind) {
    case 'kill':
      return void (await signalRank(target, fault.rank, fault.signal));
    case 'pause': {
      const pid = await signalRank(target, fault.rank, 'SIGSTOP');
      await sleep(fault.durationMs);
      return void trySignal(pid, 'SIGCONT');
    }
    case 'networkOutage':
      return await dropPackets(fault.durationMs);
    case 's3Outage': {
      const proxy = target.proxy as OutageProxy;
      const before = proxy.affectedRequests;
      proxy.fail(fault.outage);
      while (proxy.affectedRequests === before) await nextStatus(target);
      await sleep(fault.durationMs);
      return proxy.recover();
    }
    case 'fullDisk':
      return await fillDisk(target);
  }
}

/** Keeps the volume full until an attempt has failed because of it. */
async function fillDisk(target: Target): Promise<void> {
  const filler = mkdtempSync(path.join(target.directory, 'filler-'));
  const before = (await nextStatus(target)).failures?.[0]?.attempt;
  for (let file = 0; ; file++) {
    const { bavail, bsize } = statfsSync(filler);
    // Fails if the job writes at the same time, and is then repeated.
    if (bavail > 0)
      spawnSync('fallocate', ['-l', `${Math.min(bavail * bsize, 2 ** 28)}`, path.join(filler, `${file}`)]);
    const [last] = (await nextStatus(target)).failures ?? [];
    if (last?.reason === 'DiskFull' && last.attempt !== before) return rmSync(filler, { recursive: true });
  }
}

async function signalRank(target: Target, rank: number, signal: NodeJS.Signals): Promise<number> {
  for (; ; await nextStatus(target)) {
    const pid = workerPids(target.cluster.directory).find((each) => rankOf(each) === rank);
    if (pid !== undefined && trySignal(pid, signal)) return pid;
  }
}

/** Returns false if the process has exited. */
function trySignal(pid: number, signal: NodeJS.Signals): boolean {
  try {
    return process.kill(pid, signal);
  } catch {
    return false;
  }
}

async function nextStatus({ cluster, name }: Target) {
  await sleep(50);
  const { status = {} } = await jobOf(cluster, name);
  assert.notEqual(status.phase, 'Failed', JSON.stringify(status.failures));
  return status;
}

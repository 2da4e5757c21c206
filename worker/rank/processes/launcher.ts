import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { type WorkerConfig, workerReport } from '@hayate/crds/worker-config.ts';
import type { Logger } from 'pino';
import { Registry } from 'prom-client';
import { type Environment, processVariable, telemetryAddress } from '../environment.ts';
import { serveTelemetry } from '../telemetry/http.ts';
import { WorkerError } from '../termination.ts';
import { describeSilentExit, type ProcessExit, type WorkerExit, workerExit } from './exit-status.ts';
import { gpuOf, missingGpus } from './gpu.ts';
import { joinMetrics } from './metrics.ts';
import { RankProcess } from './rank-process.ts';

export interface LaunchOptions {
  config: WorkerConfig;
  environment: Environment;
  /** Environment variables, passed on to every rank. */
  env: NodeJS.ProcessEnv;
  log: Logger;
  /** Aborted on SIGTERM. */
  stopping: AbortSignal;
}

/** Grace period after a rank fails. The others need about 4 s to detect it, agree on the cause and shut down. */
const exitGraceMs = 6000;

/**
 * The launcher of a multi-process worker, like torchrun. Spawns one process per rank, serves their metrics and probes
 * on the worker's port, and resolves when all have exited. Throws PortInUseError, or WorkerError if there are too few
 * GPUs.
 */
export async function launchRanks({ config, environment, env, log, stopping }: LaunchOptions): Promise<WorkerExit> {
  const { processesPerWorker: count, device, rank: first } = config;
  const missing = device === 'gpu' ? missingGpus(count, env) : undefined;
  if (missing !== undefined) throw new WorkerError({ class: 'engineMissing', reason: 'TooFewGpus', message: missing });

  const ranks: RankProcess[] = [];
  await serveAggregatedTelemetry(ranks, environment);
  const directory = mkdtempSync(path.join(tmpdir(), 'hayate-'));
  log.info(`starting ranks ${first} to ${first + count - 1} of ${config.worldSize}, one process each`);
  for (let process = 0; process < count; process += 1) {
    const terminationLog = path.join(directory, String(process));
    ranks.push(
      new RankProcess({
        rank: first + process,
        terminationLog,
        onAnnouncement: (announcement) => ranks.slice(1).forEach((rank) => rank.announce(announcement)),
        env: {
          ...env,
          [processVariable]: String(process),
          HAYATE_TERMINATION_LOG: terminationLog,
          ...(device === 'gpu' ? { CUDA_VISIBLE_DEVICES: gpuOf(process, env) } : {}),
        },
      }),
    );
  }
  const stopAll = () => ranks.forEach((rank) => rank.sendSigterm());
  if (stopping.aborted) stopAll();
  else stopping.addEventListener('abort', stopAll, { once: true });
  try {
    return workerExit((await waitForExits(ranks, { log, stopping })) as [ProcessExit, ...ProcessExit[]]);
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}

/** Waits for all ranks to exit. After one fails, kills any that outlast the grace period. */
export async function waitForExits(
  ranks: readonly Pick<RankProcess, 'ended' | 'killLeftover'>[],
  { log, stopping }: Pick<LaunchOptions, 'log' | 'stopping'>,
  graceMs = exitGraceMs,
): Promise<ProcessExit[]> {
  let timer: NodeJS.Timeout | undefined;
  const killLeftovers = () => ranks.forEach((rank) => rank.killLeftover());
  const ends = await Promise.all(
    ranks.map(async ({ ended }) => {
      const end = await ended;
      if (end.logged === undefined) log.error(describeSilentExit(end).message);
      // A rank exits early if a preempted peer is killed, but rank 0 may still be writing the final checkpoint.
      const isGraceful = stopping.aborted && end.code === exitCodes.terminated;
      if (end.code !== 0 && !isGraceful) timer ??= setTimeout(killLeftovers, graceMs);
      return end;
    }),
  );
  clearTimeout(timer);
  return ends;
}

/** Serves merged metrics, the first rank's status, and probes that succeed only if they do on all running ranks. */
async function serveAggregatedTelemetry(ranks: readonly RankProcess[], environment: Environment): Promise<void> {
  const fetchAll = (page: string) => Promise.all(ranks.filter((rank) => rank.isRunning).map((rank) => rank.get(page)));
  const all = async (page: string) => (await fetchAll(page)).every((response) => response !== undefined);
  await serveTelemetry({
    ...telemetryAddress(environment),
    metrics: async () => {
      const texts = await fetchAll('/metrics');
      return {
        contentType: Registry.PROMETHEUS_CONTENT_TYPE,
        text: joinMetrics(texts.filter((text) => text !== undefined)),
      };
    },
    healthy: () => all('/healthz'),
    ready: () => all('/readyz'),
    status: async () => {
      const text = await ranks[0]?.get('/status');
      return text === undefined ? undefined : workerReport.parse(JSON.parse(text));
    },
  });
}

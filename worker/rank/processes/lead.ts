import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { type WorkerConfig, workerReport } from '@hayate/crds/worker-config.ts';
import type { Logger } from 'pino';
import { Registry } from 'prom-client';
import { type Environment, processVariable, telemetryAddress } from '../environment.ts';
import { serveTelemetry } from '../telemetry/http.ts';
import { WorkerError } from '../termination.ts';
import { type ProcessEnd, unsaid, type WorkerEnd, workerEnd } from './first-cause.ts';
import { gpuOf, missingGpus } from './gpu.ts';
import { joinMetrics } from './metrics.ts';
import { RankProcess } from './rank-process.ts';

/** What a worker's first process needs to start and watch the ranks. */
export interface Leading {
  config: WorkerConfig;
  environment: Environment;
  /** Environment variables, passed on to every rank. */
  env: NodeJS.ProcessEnv;
  log: Logger;
  /** Aborted when the worker is asked to end. */
  stopping: AbortSignal;
}

/** Time that ranks have to end after another has failed. They need about 4 s to notice, agree on the cause and close. */
const survivorsMs = 6000;

/**
 * Runs in the first process of a worker with several ranks. Starts a process for each rank, serves metrics and probes for all of
 * them on the worker's port, and resolves when all have ended. Throws PortInUseError, or a WorkerError if there are too few GPUs.
 */
export async function leadRanks({ config, environment, env, log, stopping }: Leading): Promise<WorkerEnd> {
  const { processesPerWorker: count, device, rank: first } = config;
  const missing = device === 'gpu' ? missingGpus(count, env) : undefined;
  if (missing !== undefined) throw new WorkerError({ class: 'engineMissing', reason: 'TooFewGpus', message: missing });

  const ranks: RankProcess[] = [];
  await serveFor(ranks, environment);
  const folder = mkdtempSync(path.join(tmpdir(), 'hayate-'));
  log.info(`starting ranks ${first} to ${first + count - 1} of ${config.worldSize}, one process each`);
  for (let process = 0; process < count; process += 1) {
    const terminationLog = path.join(folder, String(process));
    ranks.push(
      new RankProcess({
        rank: first + process,
        terminationLog,
        env: {
          ...env,
          [processVariable]: String(process),
          HAYATE_TERMINATION_LOG: terminationLog,
          ...(device === 'gpu' ? { CUDA_VISIBLE_DEVICES: gpuOf(process, env) } : {}),
        },
      }),
    );
  }
  const askAll = () => ranks.forEach((rank) => rank.askToEnd());
  if (stopping.aborted) askAll();
  else stopping.addEventListener('abort', askAll, { once: true });
  try {
    return workerEnd((await allEnds(ranks, log)) as [ProcessEnd, ...ProcessEnd[]]);
  } finally {
    rmSync(folder, { recursive: true, force: true });
  }
}

/** Waits for all ranks to end. Once one has failed the others cannot go on, so they are killed if they do not end soon. */
async function allEnds(ranks: readonly RankProcess[], log: Logger): Promise<ProcessEnd[]> {
  let timer: NodeJS.Timeout | undefined;
  const killLeftovers = () => ranks.forEach((rank) => rank.killLeftover());
  const ends = await Promise.all(
    ranks.map(async ({ ended }) => {
      const end = await ended;
      if (end.said === undefined) log.error(unsaid(end).message);
      if (end.code !== 0) timer ??= setTimeout(killLeftovers, survivorsMs);
      return end;
    }),
  );
  clearTimeout(timer);
  return ends;
}

/** Serves the pages of the running ranks: their joint metrics, the status of rank 0, and healthy or ready if all are. */
async function serveFor(ranks: readonly RankProcess[], environment: Environment): Promise<void> {
  const askAll = (page: string) => Promise.all(ranks.filter((rank) => rank.isRunning).map((rank) => rank.get(page)));
  const all = async (page: string) => (await askAll(page)).every((answer) => answer !== undefined);
  await serveTelemetry({
    ...telemetryAddress(environment),
    metrics: async () => {
      const texts = await askAll('/metrics');
      return {
        contentType: Registry.PROMETHEUS_CONTENT_TYPE,
        text: joinMetrics(texts.filter((text) => text !== undefined)),
      };
    },
    healthy: () => all('/healthz'),
    ready: () => all('/readyz'),
    status: async () => {
      const text = await ranks.find(({ rank }) => rank === 0)?.get('/status');
      return text === undefined ? undefined : workerReport.parse(JSON.parse(text));
    },
  });
}

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { constants, tmpdir } from 'node:os';
import path from 'node:path';
import { fileURLToPath } from 'node:url';
import { statusPath } from '@hayate/crds/credentials.ts';
import { causeDistances, exitCodes, failureClass } from '@hayate/crds/exit-codes.ts';
import { loopbackAddress } from '@hayate/crds/ip-families.ts';
import { parseOptional, readOptional } from '@hayate/crds/optional-input.ts';
import { requestTelemetry } from '@hayate/crds/telemetry-request.ts';
import { type TerminationMessage, terminationMessage, workerReport } from '@hayate/crds/worker-report.ts';
import { Registry } from 'prom-client';
import type { FailureReason } from '../../errors/termination.ts';
import type { Context } from '../context.ts';
import { type Environment, processVariable, telemetryAddress } from '../environment.ts';
import { serveTelemetry } from '../telemetry/http.ts';
import { terminationText, WorkerError } from '../termination.ts';
import { gpuOf, missingGpus } from './gpu.ts';

export interface LaunchOptions extends Pick<Context, 'config' | 'environment' | 'log' | 'stopping'> {
  env: NodeJS.ProcessEnv;
}

/** Grace period after a rank fails. The other ranks need about 4 s to notice, agree on the cause and shut down. */
const exitGraceMs = 6000;

/**
 * Runs a multi-process worker, like torchrun. Spawns one process per rank, and resolves when all have exited. Serves
 * the ranks' metrics and probes on the worker's port. Throws PortInUseError, or WorkerError if GPUs are missing.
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

/** Waits for all ranks to exit. If a rank fails, kills the ranks that are still running after `graceMs`. */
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
      // After SIGTERM, one rank's exit does not start the kill timer: rank 0 may still be writing the final checkpoint.
      const isGraceful = stopping.aborted && end.code === exitCodes.terminated;
      if (end.code !== 0 && !isGraceful) timer ??= setTimeout(killLeftovers, graceMs);
      return end;
    }),
  );
  clearTimeout(timer);
  return ends;
}

/**
 * Serves the worker's telemetry: the merged metrics of its ranks, the status of its first rank, and the health probes.
 * A probe passes only if all running ranks pass it.
 */
async function serveAggregatedTelemetry(ranks: readonly RankProcess[], environment: Environment): Promise<void> {
  const fetchAll = (page: string) => Promise.all(ranks.filter((rank) => rank.isRunning).map((rank) => rank.get(page)));
  const all = async (page: string) => (await fetchAll(page)).every((response) => response !== undefined);
  await serveTelemetry({
    ...telemetryAddress(environment),
    statusToken: environment.statusToken,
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
      const text = await ranks[0]?.get(statusPath(environment.statusToken));
      return text === undefined ? undefined : workerReport.parse(JSON.parse(text));
    },
  });
}

export interface RankProcessOptions {
  rank: number;
  terminationLog: string;
  env: NodeJS.ProcessEnv;
  onAnnouncement: (announcement: object) => void;
}

/** The timeout of a telemetry request to a rank. It must be shorter than the kubelet's probe timeout. */
const requestTimeoutMs = 1500;

export class RankProcess {
  readonly rank: number;
  readonly ended: Promise<ProcessExit>;
  readonly announce: (announcement: object) => void;
  readonly #kill: (signal: NodeJS.Signals) => void;
  /** Received over IPC once the process's telemetry server is listening. */
  #telemetryPort: number | undefined;
  #isRunning = true;
  #isLeftover = false;

  /** Spawns the rank's process. Its stdin is a pipe that closes if the launcher dies, which makes the rank exit. */
  constructor({ rank, terminationLog, env, onAnnouncement }: RankProcessOptions) {
    this.rank = rank;
    const main = fileURLToPath(new URL('../../main.ts', import.meta.url));
    const child = spawn(process.execPath, [...process.execArgv, main], {
      env,
      stdio: ['pipe', 'inherit', 'inherit', 'ipc'],
    });
    child.stdin?.on('error', () => {});
    child.on('message', (message) => {
      if (typeof message === 'number') this.#telemetryPort = message;
      else onAnnouncement(message as object);
    });
    // Send nothing to the child until its first message arrives, which shows that it is listening.
    const started = new Promise((resolve) => child.once('message', resolve));
    this.announce = (announcement) => void started.then(() => child.send(announcement, () => {}));
    this.#kill = (signal) => void child.kill(signal);
    this.ended = once(child, 'exit').then(
      ([code, signal]) =>
        this.#end(code as number | null, signal as NodeJS.Signals | null, readTerminationLog(terminationLog)),
      (error: Error) => this.#end(1, null, { class: 'unknown', reason: 'StartError', rank, message: error.message }),
    );
  }

  get isRunning(): boolean {
    return this.#isRunning;
  }

  sendSigterm(): void {
    this.#kill('SIGTERM');
  }

  killLeftover(): void {
    if (!this.#isRunning) return;
    this.#isLeftover = true;
    this.#kill('SIGKILL');
  }

  /** Returns the response body, or undefined on an error or timeout. */
  async get(page: string): Promise<string | undefined> {
    const port = this.#telemetryPort;
    if (port === undefined) return undefined;
    const response = await requestTelemetry({ host: loopbackAddress(), port, path: page, timeoutMs: requestTimeoutMs });
    return response?.status === 200 ? response.body : undefined;
  }

  #end(code: number | null, signal: NodeJS.Signals | null, logged: TerminationMessage | undefined): ProcessExit {
    this.#isRunning = false;
    return { rank: this.rank, code, signal, logged, atMs: performance.now(), isLeftover: this.#isLeftover };
  }
}

/** Reads a termination log. Undefined if it is missing or incomplete, as when the process was killed. */
const readTerminationLog = (file: string) => terminationMessage.safeParse(parseOptional(readOptional(file))).data;

export interface ProcessExit {
  rank: number;
  code: number | null;
  signal: NodeJS.Signals | null;
  logged: TerminationMessage | undefined;
  /** Exit time on the monotonic clock. */
  atMs: number;
  /** Whether the launcher killed the process because it kept running after another rank had failed. */
  isLeftover: boolean;
}

export interface WorkerExit {
  exitCode: number;
  message: string;
}

/**
 * Returns the exit status of a multi-process worker, taken from the rank that failed first. If no rank failed, uses the
 * worker's first rank. A rank that failed with `peerLost` is chosen only if no rank failed for another reason. If rank
 * 0 logged a report, the exit message includes that report.
 */
export function workerExit(ends: readonly [ProcessExit, ...ProcessExit[]]): WorkerExit {
  const failed = ends.filter((end) => exitCodeOf(end) !== 0);
  const [cause = ends[0]] = failed.toSorted(
    (a, b) =>
      Number(a.isLeftover) - Number(b.isLeftover) || distance(a) - distance(b) || a.atMs - b.atMs || a.rank - b.rank,
  );
  const exitCode = exitCodeOf(cause);
  const report = ends.find(({ logged }) => logged?.report !== undefined)?.logged?.report;
  const termination = { ...(cause.logged ?? describeSilentExit(cause)), class: failureClass(exitCode) };
  return { exitCode, message: terminationText(termination, cause.rank, report) };
}

function distance(end: ProcessExit): number {
  return causeDistances[failureClass(exitCodeOf(end))];
}

/** Returns 128 + signal number for a process killed by a signal, as container runtimes do. */
function exitCodeOf({ code, signal }: ProcessExit): number {
  return code ?? 128 + (signal === null ? 0 : constants.signals[signal]);
}

/** Describes the exit of a rank that left no termination message. */
export function describeSilentExit({ rank, code, signal, isLeftover }: ProcessExit): {
  reason: FailureReason;
  message: string;
} {
  if (isLeftover) return { reason: 'Killed', message: `rank ${rank} did not exit with the others and was killed` };
  if (signal === null) {
    return { reason: 'Unexpected', message: `rank ${rank} exited with code ${code} and no termination message` };
  }
  const usual = signal === 'SIGKILL' ? '; the usual cause is that its container or node ran out of memory' : '';
  return { reason: 'Killed', message: `rank ${rank} was killed by ${signal}${usual}` };
}

/**
 * Merges the metrics of several processes. Their samples differ in the `rank` label. Samples are grouped by metric,
 * because Prometheus allows only one HELP and one TYPE line per metric.
 */
export function joinMetrics(texts: readonly string[]): string {
  const metrics = new Map<string, { head: Set<string>; samples: string[] }>();
  for (const text of texts) {
    let metric = { head: new Set<string>(), samples: [] as string[] };
    for (const line of text.split('\n')) {
      const name = /^# (?:HELP|TYPE) (\S+)/.exec(line)?.[1];
      if (name !== undefined) {
        metric = metrics.get(name) ?? { head: new Set(), samples: [] };
        metrics.set(name, metric);
        metric.head.add(line);
      } else if (line !== '') metric.samples.push(line);
    }
  }
  const blocks = [...metrics.values()].map(({ head, samples }) => [...head, ...samples].join('\n'));
  return `${blocks.join('\n\n')}\n`;
}

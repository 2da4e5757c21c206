import { existsSync, writeFileSync } from 'node:fs';
import { availableParallelism } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { standbyVariable } from '@hayate/crds/elastic.ts';
import { Redactor } from '@hayate/crds/redact.ts';
import { parseWorkerConfig } from '@hayate/crds/worker-config.ts';
import pino from 'pino';
import { sizeLibuvPool } from './data/loader/sizing.ts';
import { chooseEngine } from './engine/choose-engine.ts';
import type { Termination } from './errors/termination.ts';
import { gpuFault, reportCrashes } from './install/xla/load.ts';
import { isInstalled } from './install/xla/paths.ts';
import { programDirectory } from './program/directory.ts';
import { sourceFiles } from './program/program-files.ts';
import { AttemptRunner } from './rank/attempt-runner.ts';
import { readEnvironment } from './rank/environment.ts';
import { prepareFabric } from './rank/fabric/fabric.ts';
import { Outages } from './rank/outages.ts';
import { chooseGpus, thisGpuHost } from './rank/processes/gpu.ts';
import { launchRanks } from './rank/processes/launcher.ts';
import { bindToNumaNode } from './rank/processes/numa.ts';
import {
  exitCode,
  finished,
  terminationOf,
  terminationText,
  withGpuFault,
  withVolumeAdvice,
} from './rank/termination.ts';

/**
 * Used in place of an invalid configuration. The worker can then still check its environment, and report all errors
 * together.
 */
const fallbackConfig = { device: 'cpu', training: { precision: 'Float32' }, communication: {} } as const;

sizeLibuvPool(process.env, availableParallelism());
const redactor = new Redactor(process.env);
for (const stream of [process.stdout, process.stderr]) redactor.guard(stream);
const environment = readEnvironment(process.env);
const parsed = parseWorkerConfig(environment.config, environment.process);
const { device, training, communication } = parsed.ok ? parsed.config : fallbackConfig;
const choice = chooseEngine(environment, { device, ...training, ...communication }, (on) =>
  isInstalled(process.env, on),
);
const rank = parsed.ok ? parsed.config.rank : -1;
const askGpuFault = choice.ok && choice.settings.device === 'gpu' ? () => gpuFault(process.env) : undefined;
const absentVolume =
  environment.volume !== undefined && !existsSync(environment.volume) ? environment.volume : undefined;
let attempts: AttemptRunner | undefined;
const log = pino(
  {
    base: parsed.ok ? { rank } : {},
    mixin: () => (parsed.ok ? { attempt: attempts?.current ?? parsed.config.job.attempt } : {}),
    timestamp: pino.stdTimeFunctions.isoTime,
    hooks: { streamWrite: (line) => `${JSON.stringify(redactor.value(JSON.parse(line)))}\n` },
  },
  pino.destination({ fd: 1, sync: true }),
);

/** The worker exits after this time even if its cleanup has not finished. Cleanup usually takes under a second. */
const shutdownTimeoutMs = 3000;
const stopping = new AbortController();

process.on('uncaughtException', (error) => terminate(terminationOf(error)));
process.on('SIGTERM', () => {
  if (!stopping.signal.aborted) log.info('received SIGTERM');
  stopping.abort();
});
process.on('SIGINT', () => {
  // If a parent process such as the local kubelet manages this worker, ignore Ctrl-C. The parent receives the signal
  // too, and then stops this worker.
  if (!environment.parentOnStdin) stopping.abort();
});
if (environment.parentOnStdin) {
  process.stdin.on('error', orphaned).on('close', orphaned).on('end', orphaned).resume();
}

if (parsed.ok && parsed.config.device === 'gpu' && process.env[standbyVariable] === undefined) {
  const { devices, problem } = await chooseGpus(
    parsed.config.processesPerWorker,
    process.env,
    thisGpuHost(process.env),
  );
  if (problem !== undefined) terminate({ class: 'configuration', reason: 'BadConfiguration', message: problem });
  if (devices !== undefined) process.env['CUDA_VISIBLE_DEVICES'] = devices;
}

if (process.env[standbyVariable] !== undefined) {
  log.info('this pod reserves a place for a worker, until the job grows');
  await sleep(2 ** 31 - 1, undefined, { signal: stopping.signal }).catch(() => {});
  terminate();
} else if (!parsed.ok || !choice.ok) {
  const problems = [...(parsed.ok ? [] : parsed.problems), ...(choice.ok ? [] : choice.problems)];
  const message = problems.join('; ');
  const isMissing = parsed.ok && !choice.ok && choice.class === 'engineMissing';
  terminate(
    isMissing
      ? { class: 'engineMissing', reason: 'EngineMissing', message }
      : { class: 'configuration', reason: 'BadConfiguration', message },
  );
} else if (parsed.config.processesPerWorker > 1 && environment.process === undefined) {
  const launchOptions = { config: parsed.config, environment, env: process.env, log, stopping: stopping.signal };
  const ended = await launchRanks(launchOptions).catch((error) => terminate(terminationOf(error)));
  exit(ended.message, ended.exitCode);
} else {
  const { engine, settings, reason, warnings } = choice;
  const where = `${settings.device}, ${settings.precision}`;
  log.info(`rank ${rank} of ${parsed.config.worldSize}, engine ${engine}: ${reason} (${where})`);
  // Turn off TensorFlow's TF32 here, because native libraries see only environment variables set by the main thread.
  if (engine === 'node') process.env['NVIDIA_TF32_OVERRIDE'] ??= '0';
  if (parsed.ignored.length > 0) {
    log.warn(
      `the operator has version ${parsed.config.version}; this worker does not know these fields and ignores them: ${parsed.ignored.join(', ')}`,
    );
  }
  if (environment.terminationLog !== undefined) reportCrashes(environment.terminationLog, rank, process.env);
  const open = new AsyncDisposableStack();
  if (settings.device === 'gpu') bindToNumaNode(process.env, log);
  const usesNccl = settings.device === 'gpu' && parsed.config.worldSize > 1;
  const context = {
    config: parsed.config,
    environment,
    engine,
    settings,
    engineWarnings: warnings,
    program: sourceFiles(parsed.config.training.program, programDirectory(process.env, process.cwd())),
    log,
    clock: () => performance.now(),
    now: () => new Date(),
    stopping: stopping.signal,
    gpuFault: askGpuFault,
    outages: new Outages(() => performance.now()),
    ...(usesNccl && { fabric: prepareFabric(parsed.config, environment.ncclIp) }),
  };
  attempts = new AttemptRunner(context);
  const termination = await attempts.run(open).catch(terminationOf);
  await Promise.race([open.disposeAsync().catch(() => {}), sleep(shutdownTimeoutMs)]);
  terminate(termination);
}

/** Writes the termination message and exits. Defaults to success. */
function terminate(reported: Termination = finished): never {
  const termination = withVolumeAdvice(withGpuFault(reported, askGpuFault), absentVolume);
  if (termination !== finished) log.error(termination.message);
  // Redact secrets first. `terminationText` shortens the message, and half of a secret would not be recognized.
  const message = redactor.text(termination.message);
  const text = terminationText({ ...termination, message }, rank, redactor.value(attempts?.lastReport));
  exit(text, termination === finished ? 0 : exitCode(termination));
}

function exit(message: string, code: number): never {
  if (environment.terminationLog !== undefined) {
    try {
      writeFileSync(environment.terminationLog, message);
    } catch (error) {
      log.warn(`could not write ${environment.terminationLog}: ${String(error)}`);
    }
  }
  exitProcess(code);
}

/**
 * Exits the process. process.exit waits for file I/O, which may hang forever. So if any I/O is pending, execve replaces
 * this process with a program that exits at once with `code`.
 */
function exitProcess(code: number): never {
  if (process.getActiveResourcesInfo().some((name) => /^(FSReq|CloseReq)/.test(name)))
    process.once('exit', () => process.execve?.(process.execPath, ['node', '-e', `process.exit(${code})`], {}));
  process.exit(code);
}

/** Exits when the parent process dies, since nothing else would terminate this worker. */
function orphaned(): never {
  exitProcess(1);
}

import { randomUUID } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseWorkerConfig } from '@hayate/crds/worker-config.ts';
import pino from 'pino';
import { chooseEngine } from './engine/choose-engine.ts';
import { isInstalled } from './engine/install/installed.ts';
import type { Termination } from './errors/termination.ts';
import { programDirectory } from './program/directory.ts';
import { sourceFiles } from './program/source-files.ts';
import { readEnvironment } from './rank/environment.ts';
import { leadRanks } from './rank/processes/lead.ts';
import { Telemetry } from './rank/telemetry/telemetry.ts';
import { exitCode, finished, terminationOf, terminationText } from './rank/termination.ts';
import { work } from './rank/work.ts';

/** Used if the configuration cannot be read, so that problems of the environment are reported with it. */
const nothingAsked = { device: 'cpu', training: { precision: 'Float32' } } as const;

const environment = readEnvironment(process.env);
const parsed = parseWorkerConfig(environment.config, environment.process);
const { device, training } = parsed.ok ? parsed.config : nothingAsked;
const choice = chooseEngine(environment, { device, precision: training.precision }, (on) =>
  isInstalled(process.env, on),
);
const rank = parsed.ok ? parsed.config.rank : -1;
const log = pino(
  { base: parsed.ok ? { rank, attempt: parsed.config.job.attempt } : {}, timestamp: pino.stdTimeFunctions.isoTime },
  pino.destination({ fd: 1, sync: true }),
);

/** Closing usually takes well below a second. After this time the worker exits anyway. */
const lastSecondsMs = 3000;
const stopping = new AbortController();
let telemetry: Telemetry | undefined;

process.on('uncaughtException', (error) => end(terminationOf(error)));
process.on('SIGTERM', () => {
  if (!stopping.signal.aborted) log.info('was asked to end');
  stopping.abort();
});
process.on('SIGINT', () => {
  // Ctrl-C on a terminal reaches every process; under a kubelet the pod's end is the kubelet's to decide.
  if (!environment.parentOnStdin) stopping.abort();
});
if (environment.parentOnStdin) {
  process.stdin.on('error', orphaned).on('close', orphaned).on('end', orphaned).resume();
}

if (!parsed.ok || !choice.ok) {
  const problems = [...(parsed.ok ? [] : parsed.problems), ...(choice.ok ? [] : choice.problems)];
  const message = problems.join('; ');
  const isMissing = parsed.ok && !choice.ok && choice.class === 'engineMissing';
  end(
    isMissing
      ? { class: 'engineMissing', reason: 'EngineMissing', message }
      : { class: 'configuration', reason: 'BadConfiguration', message },
  );
} else if (parsed.config.processesPerWorker > 1 && environment.process === undefined) {
  const leading = { config: parsed.config, environment, env: process.env, log, stopping: stopping.signal };
  const ended = await leadRanks(leading).catch((error) => end(terminationOf(error)));
  leave(ended.message, ended.exitCode);
} else {
  const { engine, settings, why } = choice;
  const where = `${settings.device}, ${settings.precision}`;
  log.info(`rank ${rank} of ${parsed.config.worldSize}, engine ${engine}: ${why} (${where})`);
  if (parsed.ignored.length > 0) {
    log.warn(
      `the operator has version ${parsed.config.version}; this worker does not know these fields and ignores them: ${parsed.ignored.join(', ')}`,
    );
  }
  const open = new AsyncDisposableStack();
  const context = {
    config: parsed.config,
    environment,
    engine,
    settings,
    program: sourceFiles(parsed.config.training.program, programDirectory(process.env, process.cwd())),
    log,
    incarnation: randomUUID(),
    clock: () => performance.now(),
    now: () => new Date(),
    stopping: stopping.signal,
  };
  telemetry = new Telemetry(context);
  const termination = await work(context, telemetry, open).catch(terminationOf);
  await Promise.race([open.disposeAsync().catch(() => {}), sleep(lastSecondsMs)]);
  end(termination);
}

/** Writes the termination message and exits. Without an argument the worker has succeeded. */
function end(termination: Termination = finished): never {
  if (termination !== finished) log.error(termination.message);
  leave(
    terminationText(termination, rank, telemetry?.lastReport),
    termination === finished ? 0 : exitCode(termination),
  );
}

function leave(message: string, code: number): never {
  if (environment.terminationLog !== undefined) {
    try {
      writeFileSync(environment.terminationLog, message);
    } catch (error) {
      log.warn(`could not write ${environment.terminationLog}: ${String(error)}`);
    }
  }
  process.exit(code);
}

/** The process that started this worker is gone, so nothing else would end it. */
function orphaned(): never {
  process.exit(1);
}

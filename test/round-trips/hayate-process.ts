import { appendFileSync, mkdtempSync, readFileSync, writeSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { hostPortsVariable, localPodIp } from '@hayate/crds/host-ports.ts';
import { parseWorkerConfig } from '@hayate/crds/worker-config.ts';
import { finalReport, loggedValidation } from '@hayate/crds/worker-report.ts';
import pino from 'pino';
import { parseCommand } from '../../deploy/cli/command.ts';
import { exportModels } from '../../deploy/cli/export/export.ts';
import type { Terminal } from '../../deploy/cli/output.ts';
import { hostFloat32 } from '../../worker/engine/engine.ts';
import type { ProgramSource } from '../../worker/program/load.ts';
import { AttemptRunner } from '../../worker/rank/attempt-runner.ts';
import { readEnvironment } from '../../worker/rank/environment.ts';
import { credentialsEnv } from '../security/credentials.ts';
import { reuseThreads } from './reused-threads.ts';

/*
 * Runs jobs as worker/main.ts does, and `hayate export` as deploy/cli/main.ts does, but many in one process. See
 * Server in servers.ts for the protocol.
 *
 * This forgives what only a new process or a cluster shows: state that modules keep from job to job, and everything
 * in the operator and in `hayate run`. A job has one rank on WASM in float32, and reads local folders. So nothing here
 * covers sharding, quantization, resuming, the Hub, S3, or tensors that are too large for one read.
 */

export interface JobRequest {
  /** Holds the checkpoints of all jobs of a case. */
  folder: string;
  /** Unique within the process, because a thread remembers the models that it has opened by their names. */
  name: string;
  steps: number;
  parameters: Record<string, unknown>;
  /** Default: `causal-lm`. */
  program?: ProgramSource;
  /** Default: 4. */
  globalBatchSize?: number;
}

export interface JobResult {
  /** The validation losses before and after training. */
  initialLoss: number;
  finalLoss: number;
  /** All metrics after training. */
  metrics: Record<string, number>;
  /** The folder of the job's own export. */
  model: string | undefined;
  /** The directory of the job's checkpoints. */
  checkpoints: string;
}

const credentials = credentialsEnv(mkdtempSync(join(process.cwd(), 'credentials-')));
// A port that is not mapped is any free port.
const environment = readEnvironment({ ...credentials, HAYATE_POD_IP: localPodIp, [hostPortsVariable]: '{}' });

function configOf({ name, steps, parameters, program = { builtin: 'causal-lm' }, globalBatchSize = 4 }: JobRequest) {
  const document = {
    job: { uid: name, namespace: 'default', name, attempt: 1 },
    rank: 0,
    worldSize: 1,
    peers: [`${name}-w0.${name}.default.svc:29600`],
    device: 'cpu',
    training: { program, parameters, globalBatchSize, steps },
    checkpoint: { directory: 'checkpoints' },
    startupSeconds: 1500,
  };
  const parsed = parseWorkerConfig(JSON.stringify(document));
  if (!parsed.ok) throw new Error(parsed.problems.join('; '));
  return parsed.config;
}

async function job(request: JobRequest): Promise<JobResult> {
  const { folder, name } = request;
  process.chdir(folder);
  const losses: number[] = [];
  const onLine = (line: string) => {
    const validation = loggedValidation.safeParse(JSON.parse(line).validation).data;
    if (validation !== undefined) losses.push(validation.metrics['loss']!);
    appendFileSync(join(folder, `${name}.log`), line);
  };
  await using open = new AsyncDisposableStack();
  const termination = await new AttemptRunner({
    config: configOf(request),
    environment,
    engine: 'wasm',
    settings: hostFloat32,
    engineWarnings: [],
    program: [],
    log: pino({}, { write: onLine }),
    clock: () => performance.now(),
    now: () => new Date(),
    stopping: new AbortController().signal,
  }).run(open);
  if (termination !== undefined) throw new Error(termination.message);

  const report = finalReport.parse(JSON.parse(readFileSync(join(folder, 'reports/0.json'), 'utf8')));
  return {
    initialLoss: losses[0]!,
    finalLoss: report.validation!.metrics['loss']!,
    metrics: report.validation!.metrics,
    model: report.model && resolve(folder, report.model),
    checkpoints: join(folder, 'checkpoints', name),
  };
}

async function exportModel({ args }: { args: string[] }): Promise<void> {
  const terminal: Terminal = {
    write: () => {},
    writeError: (text) => process.stderr.write(text),
    isTerminal: false,
    columns: () => 120,
    now: Date.now,
    random: Math.random,
    pid: process.pid,
    cwd: process.cwd(),
  };
  const command = parseCommand(['export', ...args], terminal);
  if (typeof command === 'number' || command.kind !== 'export') throw new Error(`bad arguments: ${args.join(' ')}`);
  await exportModels(command, terminal, new AbortController().signal, process.env);
}

reuseThreads();
for await (const line of createInterface({ input: process.stdin })) {
  const { call, ...request } = JSON.parse(line);
  const answer = await (call === 'job' ? job(request) : exportModel(request)).then(
    (result) => ({ result }),
    (error: Error) => ({ error: error.message }),
  );
  writeSync(3, `${JSON.stringify(answer)}\n`);
}
process.exit();

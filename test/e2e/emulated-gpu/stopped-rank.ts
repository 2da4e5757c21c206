/*
 * A rank that runs one attempt of a job after another, and is stopped in each. Every attempt is that of a real worker:
 * it joins a new group, resumes from the last checkpoint, trains and saves. Only the compute thread and its NCCL
 * communicator are reused, because starting those takes most of a worker's time.
 */
import { parseWorkerConfig } from '@hayate/crds/worker-config.ts';
import pino from 'pino';
import { chooseEngine } from '../../../worker/engine/choose-engine.ts';
import type { Termination } from '../../../worker/errors/termination.ts';
import type { Context } from '../../../worker/rank/context.ts';
import { readEnvironment } from '../../../worker/rank/environment.ts';
import { openRetained } from '../../../worker/rank/group/retained.ts';
import { EarlyBuild } from '../../../worker/rank/start/early-build.ts';
import { Telemetry } from '../../../worker/rank/telemetry/telemetry.ts';
import { terminationOf } from '../../../worker/rank/termination.ts';
import { work } from '../../../worker/rank/work.ts';

/** `lateMs` is how much later than usual this rank learns the last step, as if the network were slow. */
export type ToRank = { kind: 'attempt'; attempt: number; lateMs: number } | { kind: 'terminate' };

export type FromRank =
  | { kind: 'training'; fromStep: number }
  | { kind: 'pass' }
  | { kind: 'ended'; termination: Termination | undefined };

const environment = readEnvironment(process.env);
const parsed = parseWorkerConfig(environment.config, environment.process);
if (!parsed.ok) throw new Error(parsed.problems.join('; '));
const { config } = parsed;
const choice = chooseEngine(environment, { ...config, ...config.training, ...config.communication }, () => true);
if (!choice.ok) throw new Error(choice.problems.join('; '));

const send = (message: FromRank) => process.send!(message);
const write = (line: string) => {
  process.stdout.write(line);
  const fromStep = /from step (\d+) to/.exec(line)?.[1];
  if (fromStep !== undefined) send({ kind: 'training', fromStep: Number(fromStep) });
};
let stopping = new AbortController();
const first: Context = {
  config,
  environment,
  engine: choice.engine,
  settings: choice.settings,
  engineWarnings: [],
  program: [],
  log: pino({ base: { rank: config.rank } }, { write }),
  clock: () => performance.now(),
  now: () => new Date(),
  stopping: stopping.signal,
};

const executables = new Map<string, Uint8Array>();
const build = new EarlyBuild(first, executables);
const { compute } = build;
const connect = compute.connect.bind(compute);
let connected: ReturnType<typeof connect> | undefined;
compute.connect = (...options) => (connected ??= connect(...options));

const train = compute.train.bind(compute);
compute.train = (state, allReduce, handlers) =>
  train(state, allReduce, {
    ...handlers,
    onEvent: (event) => {
      if (event.kind === 'step' || event.kind === 'microBatch') send({ kind: 'pass' });
      handlers.onEvent(event);
    },
  });

let lateMs = 0;
const stop = compute.stop.bind(compute);
compute.stop = (afterStep) => {
  // The main thread is blocked, so that later messages cannot overtake the stop.
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, lateMs);
  stop(afterStep);
};

/** An EarlyBuild keeps the handlers that it gets first, so failures are forwarded to the running attempt. */
type Handlers = Parameters<EarlyBuild['attach']>[0];
let onFailure: Awaited<Handlers>['onFailure'];
async function attach(handlers: Handlers): Promise<void> {
  const given = await handlers;
  ({ onFailure } = given);
  build.attach({ ...given, onFailure: (error) => onFailure(error) });
}

async function runAttempt(attempt: number): Promise<Termination | undefined> {
  stopping = new AbortController();
  compute.stopGate.fill(0);
  const context = { ...first, config: { ...config, job: { ...config.job, attempt } }, stopping: stopping.signal };
  const retained = await openRetained(context, executables);
  const open = new AsyncDisposableStack();
  const resources = { telemetry: new Telemetry(context), retained, open, unwind: new AsyncDisposableStack() };
  const reused = Object.create(build, { attach: { value: attach } }) as EarlyBuild;
  const termination = await work(context, resources, reused).catch(terminationOf);
  await open.disposeAsync();
  await retained.control?.close(500);
  return termination;
}

process.on('message', (message: ToRank) => {
  if (message.kind === 'terminate') return stopping.abort();
  ({ lateMs } = message);
  void runAttempt(message.attempt).then((termination) => send({ kind: 'ended', termination }));
});

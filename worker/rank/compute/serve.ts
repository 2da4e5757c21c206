import { isDeepStrictEqual } from 'node:util';
import type { MessagePort } from 'node:worker_threads';
import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { planDeviceAllReduce } from '../../communication/device/plan.ts';
import { openAllReduce } from '../../communication/open.ts';
import { buildTraining, describePlan, describeTraining, type Training } from '../../compile/build.ts';
import type { Built, DeviceIntroduction } from '../../compile/summary.ts';
import { DataThread } from '../../data/data-thread.ts';
import { totalSteps } from '../../data/epochs.ts';
import { calibrateDevices } from '../../engine/calibrate-devices.ts';
import type { DeviceAllReduce } from '../../engine/device-all-reduce.ts';
import type { Engine, EngineName, EngineSettings } from '../../engine/engine.ts';
import { openEngine } from '../../engine/open.ts';
import { failureOf, withDoctor } from '../../errors/classify.ts';
import type { Measured } from '../../membership/generated/control.ts';
import { layerNames, memoryOverStep } from '../../memory/over-step.ts';
import { sourceOf } from '../../model-files/initial-weights.ts';
import type { TrainingProgram } from '../../program/define.ts';
import { programDirectory } from '../../program/directory.ts';
import { loadProgram, moduleFile } from '../../program/load.ts';
import { parseParameters } from '../../program/parameters.ts';
import { DeviceReducer } from '../../step/device-reducer.ts';
import type { GradientReducer } from '../../step/gradient-reducer.ts';
import { HostReducer } from '../../step/host-reducer.ts';
import { runTraining } from '../../step/run.ts';
import type { Verdict } from '../../validation/measure.ts';
import { decodeBootstrap, encodeBootstrap } from './bootstrap.ts';
import type { FromCompute, GradientAllReduce, ToCompute } from './messages.ts';

/** What is trained, and on what. */
export interface Opened {
  program: TrainingProgram;
  engine: Engine;
}

/**
 * Serves the messages of messages.ts on the compute thread.
 * @param change lets a benchmark train another program, or on another engine
 */
export function serveCompute(port: MessagePort, change: (opened: Opened) => Opened = (opened) => opened): void {
  const compute = new Compute(port, change);
  port.on('message', (message: ToCompute) => void compute.handle(message));
}

type Build = Extract<ToCompute, { kind: 'build' }>;
type Connect = Extract<ToCompute, { kind: 'connect' }>;
type Start = Extract<ToCompute, { kind: 'start' }>;

class Compute {
  readonly #port: MessagePort;
  readonly #change: (opened: Opened) => Opened;
  #built: { training: Training; config: WorkerConfig; steps: number } | undefined;
  /** Path of the program's module. */
  #module: string | undefined;
  #stepsDone: number | undefined;
  #stopAfter: number | undefined;
  /** Set while the training waits for the verdict on a measurement. */
  #judging: { isLast: boolean; resolve: (verdict: Verdict | undefined) => void } | undefined;

  constructor(port: MessagePort, change: (opened: Opened) => Opened) {
    this.#port = port;
    this.#change = change;
  }

  async handle(message: ToCompute): Promise<void> {
    try {
      await this.#obey(message);
    } catch (error) {
      this.#post(failureOf(error, this.#stepsDone, this.#module));
    }
  }

  async #obey(message: ToCompute): Promise<void> {
    switch (message.kind) {
      case 'build':
        return this.#build(message);
      case 'connect':
        return this.#connect(message);
      case 'start':
        return this.#start(message);
      case 'stop':
        this.#stopAfter = Math.min(message.afterStep, this.#stopAfter ?? Infinity);
        // Ranks that have not measured yet will stop before they do, so no verdict comes. After the last step one does.
        if (this.#judging?.isLast === false) this.#judging.resolve(undefined);
        return;
      case 'judged':
        this.#judging?.resolve(message.verdict);
    }
  }

  async #build({ config, engine: name, settings, convolutions }: Build): Promise<void> {
    const { training, worldSize, memory, communication } = config;
    const directory = programDirectory(process.env, process.cwd());
    this.#module = moduleFile(training.program, directory);
    const loaded = await loadProgram(training.program, directory);
    const parameters = parseParameters(loaded, training.parameters);
    const reading = readData(config, directory, (message) => this.#post({ kind: 'warning', message }));
    const opened = this.#change({ program: loaded, engine: await open(name, settings) });
    const made = await buildTraining({
      ...opened,
      // A benchmark may have replaced the program's data.
      ...(opened.program.data === loaded.data && { data: await reading }),
      parameters,
      batchSize: training.globalBatchSize / worldSize,
      seed: training.seed,
      recycling: memory.recycling,
      convolutions,
      alone: worldSize === 1,
      rank: config.rank,
      ranks: { worldSize, order: communication.order },
    });
    this.#built = { training: made, config, steps: totalSteps(training, made.data.samples) };
    const { exchange } = made.request.engine;
    const built = await describeTraining(made);
    this.#post({
      ...built,
      ...(config.rank === 0 && ofRank0(made, built)),
      ...(exchange !== undefined && worldSize > 1 && { device: introduce(made, exchange, config.rank) }),
    });
  }

  async #connect({ uniqueId, watch }: Connect): Promise<void> {
    const { training: built, config, steps } = this.#known();
    const { engine } = built.request;
    const { exchange: ids, convolutions } = decodeBootstrap(uniqueId);
    const isSame = isDeepStrictEqual(convolutions, built.layout?.convolutions);
    const training = isSame ? built : await buildTraining({ ...built.request, data: built.data, convolutions });
    this.#built = { training, config, steps };
    const exchange = deviceAllReduce(engine);
    exchange.connect(ids, config, watch);
    const constants = calibrateDevices(engine, exchange, config);
    this.#post({ kind: 'connected', constants, planned: describePlan(training) });
  }

  async #start({ state, exchange }: Start): Promise<void> {
    const { training, config, steps } = this.#known();
    this.#stepsDone = state.step;
    const finished = await runTraining({
      training,
      sums: openReducer(training.request.engine, exchange, state.step, config),
      state,
      rank: config.rank,
      worldSize: config.worldSize,
      steps,
      checkpointEverySteps: config.checkpoint.everySteps,
      clock: () => performance.now(),
      post: (message) => this.#post(message),
      stopAfter: () => this.#stopAfter,
      judge: (measured) => this.#judge(measured),
    });
    this.#post(finished);
  }

  async #judge(measured: Measured): Promise<Verdict | undefined> {
    const { promise, resolve } = Promise.withResolvers<Verdict | undefined>();
    this.#judging = { isLast: measured.step === this.#known().steps, resolve };
    this.#post({ kind: 'measured', measured });
    return await promise;
  }

  #known(): { training: Training; config: WorkerConfig; steps: number } {
    if (this.#built === undefined) throw new Error('the first message is build');
    return this.#built;
  }

  /** Sends a message; tensors travel without a copy. */
  #post(message: FromCompute): void {
    if (message.kind === 'step') this.#stepsDone = message.step;
    const tensors = 'state' in message ? message.state.tensors : [];
    this.#port.postMessage(
      message,
      tensors.map(({ data }) => data.buffer as ArrayBuffer),
    );
  }
}

/** Starts the data thread, which reads the first batch while this thread opens its engine. */
function readData(
  { training, rank, worldSize, communication, startupSeconds }: WorkerConfig,
  directory: string,
  warn: (message: string) => void,
) {
  const { program, parameters: given, globalBatchSize, seed } = training;
  const context = { rank, worldSize, batchSize: globalBatchSize / worldSize, seed, startStep: 0 };
  // The operator ends a group that is not ready within half of startupSeconds. Slow data is reported before that.
  const timeouts = {
    openMs: 450 * startupSeconds,
    batchMs: 1000 * communication.timeoutSeconds,
    slowMs: 30_000,
    warn,
  };
  const reading = DataThread.open({ program, directory, given, context }, timeouts);
  reading.catch(() => {}); // the caller awaits it later
  return reading;
}

/** What only rank 0 needs: it starts the others, writes checkpoints, and reports. */
function ofRank0({ model, plan, graph, request, validation }: Training, { stockPeakBytes }: Built): Partial<Built> {
  const { program, parameters } = request;
  const initialWeights = sourceOf(program, parameters);
  const stepMemory = { ...memoryOverStep(plan, graph), stockPeakBytes };
  return {
    model,
    layerNames: layerNames(graph),
    stepMemory,
    ...(initialWeights !== undefined && { initialWeights }),
    ...(validation && { monitor: validation.monitor }),
  };
}

function introduce({ layout }: Training, exchange: DeviceAllReduce, rank: number): DeviceIntroduction {
  const { device, library } = exchange;
  const invite = () => encodeBootstrap({ exchange: exchange.invite(), convolutions: layout?.convolutions });
  return { device, library, uniqueId: rank === 0 ? invite() : new Uint8Array() };
}

function openReducer(
  engine: Engine,
  exchange: GradientAllReduce,
  firstStep: number,
  { rank }: WorkerConfig,
): GradientReducer {
  if (exchange.kind === 'host') return new HostReducer(engine, openAllReduce(exchange.shared, firstStep));
  const device = deviceAllReduce(engine);
  device.prepare(planDeviceAllReduce(exchange.plan, rank));
  return new DeviceReducer(engine, device);
}

function deviceAllReduce({ name, exchange }: Engine): DeviceAllReduce {
  if (exchange === undefined) throw new Error(`engine ${name} exchanges no gradients by itself`);
  return exchange;
}

async function open(name: EngineName, settings: EngineSettings): Promise<Engine> {
  try {
    return await openEngine(name, settings);
  } catch (error) {
    throw withDoctor(error, settings.device);
  }
}

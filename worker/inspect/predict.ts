import { dirname } from 'node:path';
import { deviceOf } from '@hayate/crds/accelerator.ts';
import { podResourcesOf } from '@hayate/crds/pod-resources.ts';
import type { TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { onlyEvaluates } from '@hayate/crds/worker-config.ts';
import { describePadding, splitBatch, worldSizeOf } from '@hayate/crds/world-size.ts';
import type { AlgorithmSetting } from '../communication/schedule/choose.ts';
import { assumedConstants } from '../communication/schedule/cost.ts';
import { computeSecondsOf, scaled } from '../communication/schedule/predict-step.ts';
import { predictWorld } from '../communication/schedule/predict-world.ts';
import { peakBytes, plannedPeakBytes } from '../compile/budget/peak.ts';
import {
  type BuildRequest,
  buildOptionsOf,
  buildTraining,
  type CompiledTraining,
  hostBytes,
  parameterCount,
  planTraining,
} from '../compile/build.ts';
import { defaultCacheDirectory, openExecutableCache } from '../compile/executable-cache.ts';
import { readAheadBytes } from '../compile/host-memory.ts';
import { estimatedTarget, memoryOptionsOf, oncePerNode, type PlanTarget, targetOf } from '../compile/plan-target.ts';
import { Planner } from '../compile/planner.ts';
import { remediesOf } from '../compile/update-operations.ts';
import { totalSteps } from '../data/epochs.ts';
import { ProgramData } from '../data/program-data.ts';
import { quantizedElementBytes } from '../engine/block-quantization.ts';
import { chooseEngine, xlaSettings } from '../engine/choose-engine.ts';
import { type Computation, tensorBytes } from '../engine/computation.ts';
import { type CompileOptions, computationOf, type Engine, EngineError, type EngineSettings } from '../engine/engine.ts';
import type { GpuModel } from '../engine/gpu-models.ts';
import { isInstalled } from '../engine/install/xla/paths.ts';
import { openEngine } from '../engine/open.ts';
import { elementsOf } from '../engine/tensor.ts';
import { DevicelessCompiler } from '../engine/xla/deviceless.ts';
import { failureOf } from '../errors/classify.ts';
import { formatBytes } from '../format.ts';
import { comparesSamples, hasNonlinearAggregate } from '../graph/batch-dependence.ts';
import { needsExample } from '../graph/loss/objective.ts';
import { stockPeakBytes } from '../graph/stock/stock.ts';
import { isWorthReferring } from '../hugging-face/base-model.ts';
import { describeEvent } from '../memory/explain.ts';
import { plannedReuse } from '../memory/planned-reuse.ts';
import type { DataContext, TrainingProgram } from '../program/define.ts';
import { programDirectory } from '../program/directory.ts';
import { loadProgram, moduleFile } from '../program/load.ts';
import { parseParameters, withValidationSchedule } from '../program/parameters.ts';
import { exportsAdapter, quantizedShapes } from '../program/pretrained.ts';
import { ProgramError } from '../program/program-error.ts';
import { singleRankReducer } from '../step/gradient-reducer.ts';
import { runTraining } from '../step/run.ts';
import { resolveLocation } from '../storage/location.ts';
import { forEvaluation } from '../validation/evaluation-only.ts';
import { checkEpochs } from '../validation/schedule.ts';
import { checkInputs, type InputCheck, unavailableReason } from './check-inputs.ts';
import { forecast, predictTradeOff } from './forecast.ts';
import { DryRunError, type DryRunOptions, type Prediction, type Scaling, type ScalingOptions } from './prediction.ts';
import { selectedGpu } from './selected-gpu.ts';

type Env = Readonly<Record<string, string | undefined>>;

export interface DryRunRequest {
  job: { name: string; namespace: string; spec: TrainingJobSpec };
  options: DryRunOptions;
  /** Base for a relative program path. */
  cwd: string;
  /** Absolute path of the checkpoint volume, for initial weights from an earlier job. */
  volume: string;
}

/** Called with the name of a program function when it starts, and with undefined when it returns. */
export type OnRunning = (part: string | undefined) => void;

/** Called with what takes time, such as `planning the step, 3 plans estimated`. */
export type OnActivity = (activity: string) => void;

export interface DryRunReport extends InputCheck {
  prediction: Prediction;
  /** Why results depend on how the batch is split, and values that are not finite. Empty unless inputs are checked. */
  warnings: readonly string[];
}

/**
 * Loads a job's program, builds its model and plans a step. Throws a DryRunError with the reason if that fails.
 * @param env environment of a worker
 */
export async function predict(
  request: DryRunRequest,
  env: Env,
  onRunning: OnRunning,
  onActivity: OnActivity = () => {},
): Promise<DryRunReport> {
  const { spec } = request.job;
  const { gpu } = request.options;
  if (gpu !== undefined) return await predictOn(describedGpu(gpu, spec, env), request, env, onRunning, onActivity);
  try {
    return await predictOn(await workersEngine(spec, env), request, env, onRunning, onActivity);
  } catch (error) {
    const { cause } = error as { cause?: Error & { code?: string } };
    if (cause?.code !== 'needsXla' || env['HAYATE_ENGINE']) throw error;
    // This machine lacks XLA, but the job may be meant for a cluster, whose worker image has it.
    const settings = xlaSettings({ device: 'cpu', ...spec.training });
    const report = await predictOn({ engine: undefined, settings }, request, env, onRunning, onActivity);
    return { ...report, warnings: [...report.warnings, `it cannot run on this machine yet: ${cause.message}`] };
  }
}

async function predictOn(
  { engine, settings, deviceless }: WorkersEngine,
  { job, options, cwd, volume }: DryRunRequest,
  env: Env,
  onRunning: OnRunning,
  onActivity: OnActivity,
): Promise<DryRunReport> {
  const { spec } = job;
  const { checksInputs, isVerbose, link } = options;
  const { training, workers, memory, communication } = spec;
  const lacksGpu = engine === undefined && settings.device === 'gpu' && !checksInputs;
  const selected = lacksGpu && options.gpu === undefined ? selectedGpu(workers) : undefined;
  const { gpu = options.gpu, isAssumed = false, assumption } = selected ?? {};
  const ranks = worldSizeOf(workers);
  const { batchSize } = splitBatch(training.globalBatchSize, ranks);
  const directory = programDirectory(env, cwd);
  try {
    onRunning('module');
    const defined = await loadProgram(training.program, directory, training.seed);
    onRunning(undefined);
    const parameters = parseParameters(defined, training.parameters);
    const scheduled = withValidationSchedule(defined, parameters);
    const loaded = onlyEvaluates(spec) ? forEvaluation(scheduled) : scheduled;
    const program = instrument(loaded, onRunning);
    const context = {
      parameters,
      rank: 0,
      worldSize: ranks,
      batchSize,
      globalBatchSize: training.globalBatchSize,
      seed: training.seed,
      startStep: 0,
      startSample: 0,
    };
    // Batches can only be checked against the graph that the workers trace, which depends on the first one.
    const needsData =
      checksInputs || needsExample(program.loss) || (training.epochs ?? program.validation?.everyEpochs) !== undefined;
    if (needsData) onRunning('data');
    const data = needsData ? await dataOf(loaded, context, onActivity) : undefined;
    onRunning(undefined);
    if (data !== undefined) checkEpochs(program.validation ?? {}, data.samples);
    const { epochs } = training;
    const duration = data && epochs !== undefined ? { epochs, steps: totalSteps(training, data.samples) } : undefined;
    // Checking the inputs needs no exact sizes, which would take a compilation.
    const isEstimate = engine === undefined || (checksInputs && engine.compiler !== undefined);
    const isCompiled = engine === undefined || settings.device === 'gpu' || engine.compiler !== undefined;
    const estimated = estimatedTarget(settings, isCompiled, gpu);
    const target = deviceless ?? (isEstimate ? estimated : targetOf(engine));
    const targets = data === undefined ? await program.exampleTargets?.(context) : undefined;
    onActivity('tracing the model');
    let plans = 0;
    const podRanks = { worldSize: ranks, ranksPerPod: workers.processesPerWorker };
    const request = {
      program,
      example: data?.example ?? (targets && { x: {}, ...targets }),
      parameters,
      ...buildOptionsOf({ ...spec, pod: podResourcesOf(spec) }, podRanks),
      link,
      // An estimate must not reject a job that the workers could run.
      ...(checksInputs && isEstimate ? {} : memoryOptionsOf(memory, target, podRanks)),
      onEstimate: () => onActivity(`planning the step, ${++plans} plan${plans === 1 ? '' : 's'} estimated`),
      compilation: compileOptions(job.name, env, onActivity),
    };
    const planner = await Planner.trace(request, target);
    const planned = await planTraining(request, target, planner);
    let files: InputCheck = { skipped: [] };
    const warnings = checksInputs
      ? [...paddingWarnings(context), ...splitWarnings(planned, context), ...planned.ignoredSettings]
      : [];
    if (checksInputs) {
      onActivity('checking the inputs');
      const module = moduleFile(training.program, directory);
      const places = {
        program: module === undefined ? directory : dirname(module),
        earlier: {
          directory: resolveLocation(volume, spec.checkpoint.directory),
          job: { name: job.name, namespace: job.namespace, uid: 'dry-run' },
          exportsModel: !onlyEvaluates(spec),
        },
      };
      const skipsSteps = (training.maxSkippedSteps ?? 0) > 0;
      files = await checkInputs({ program: loaded, context, data, places, skipsSteps, onRunning }, planned);
      if (files.nonFinite !== undefined) warnings.push(files.nonFinite);
      onRunning(undefined);
    }
    const speed = checksInputs ? undefined : await forecast(planner, planned);
    const scaling =
      options.scaling &&
      (await predictScaling({
        options: options.scaling,
        estimatedSeconds: gpu && speed && speed.computeSeconds / speed.gradientAccumulationSteps,
        planner: planner.with({}, estimated),
        engine,
        openData: async () => data ?? (await ProgramData.open(loaded, context)),
        settings,
        communication,
        ranksPerHost: options.scaling.ranksPerNode ?? workers.processesPerWorker,
      }));
    const prediction = {
      name: job.name,
      namespace: job.namespace,
      workers: workers.replicas,
      ranks,
      batchSize,
      globalBatchSize: training.globalBatchSize,
      settings,
      engine: deviceless ? ('xla' as const) : engine?.name,
      requestedSharding: memory.sharding,
      ...predictMemory(planned),
      ...(gpu && { gpu: { name: gpu.name, memoryBytes: gpu.memoryBytes, isAssumed, assumption } }),
      steps: duration?.steps ?? training.steps,
      ...(speed && { forecast: speed }),
      ...(isVerbose && {
        stockPeakBytes: await stockPeakBytes(request),
        tradeOff: await predictTradeOff(planner, planned.strategy),
      }),
      ...(duration && { duration }),
      ...(scaling && { scaling }),
    };
    return { prediction, warnings, ...files };
  } catch (error) {
    const message =
      error instanceof DryRunError
        ? error.message
        : failureOf(error, undefined, moduleFile(training.program, directory)).message;
    const isOfAssumedGpu = isAssumed && (error as { code?: unknown }).code === 'memoryBudget';
    const why = assumption === undefined ? '' : ` (${assumption})`;
    const caveat = isOfAssumedGpu
      ? `; this assumes the ${gpu?.name.toUpperCase()}${why}, so name your GPU with --gpu`
      : '';
    throw new DryRunError(message + caveat, { cause: error });
  } finally {
    engine?.dispose();
  }
}

/** Shares its cache with local runs, which then start without compiling. */
function compileOptions(job: string, env: Env, onActivity: OnActivity): CompileOptions {
  return {
    store: openExecutableCache(defaultCacheDirectory(env), (message) => console.error(`${job}: ${message}`)),
    onProgress: ({ done, total }) => onActivity(`compiling, ${done}/${total} executables`),
  };
}

/** Wraps a program's functions to report when they start and return. */
function instrument(program: TrainingProgram, onRunning: OnRunning): TrainingProgram {
  const parts = Object.entries(program).map(([name, part]: [string, unknown]) => {
    if (typeof part !== 'function') return [name, part];
    const run = (...args: unknown[]): unknown => {
      onRunning(name);
      const returned: unknown = part.apply(program, args);
      if (returned instanceof Promise) return returned.finally(() => onRunning(undefined));
      onRunning(undefined);
      return returned;
    };
    // Preserve `length`, which determines whether a loss accepts sample weights.
    return [name, Object.defineProperties(run, { name: { value: part.name }, length: { value: part.length } })];
  });
  return Object.fromEntries(parts) as TrainingProgram;
}

/** Reads the first batch of a program's data. Undefined if it is unavailable locally. Throws if it is invalid. */
async function dataOf(
  program: TrainingProgram,
  context: Omit<DataContext<unknown>, 'tf'>,
  onActivity: OnActivity,
): Promise<ProgramData | undefined> {
  const progress = (rows: number) => onActivity(`tokenizing the data, ${rows} rows`);
  return await ProgramData.open(program, context, { progress }).catch(async (error: unknown) => {
    if (error instanceof ProgramError && error.code === 'badBatch')
      await unavailableReason(() => Promise.reject(error));
    return undefined;
  });
}

interface WorkersEngine {
  /** Undefined if it is not installed on this machine. */
  engine: Engine | undefined;
  settings: EngineSettings;
  /** Compiles for the workers' GPU instead of an engine. */
  deviceless?: PlanTarget;
}

function describedGpu(gpu: GpuModel, { training }: TrainingJobSpec, env: Env): WorkersEngine {
  const settings = xlaSettings({ device: 'gpu', ...training });
  if (!isInstalled(env, 'gpu')) return { engine: undefined, settings };
  try {
    return { engine: undefined, settings, deviceless: devicelessTarget(settings, gpu, env) };
  } catch (cause) {
    throw new DryRunError((cause as Error).message, { cause });
  }
}

/**
 * For predictions that compile for a GPU that this machine need not have.
 * @throws EngineError `engineMissing` if the GPU plugin is not installed
 */
export function devicelessTarget(settings: EngineSettings, gpu: GpuModel, env: Env): PlanTarget {
  const compiler = new DevicelessCompiler(gpu, settings, env);
  const bytesOf = (computation: Computation) =>
    computation.results.reduce(
      (sum, id) => sum + tensorBytes(computation.values[id]!),
      compiler.scratchBytes(computation),
    );
  const memory = { totalBytes: gpu.memoryBytes };
  return { compiler, gpu, memory, bytesOf: () => oncePerNode((node) => bytesOf(computationOf(node))) };
}

/** The engine that a worker of this job would use. */
async function workersEngine({ workers, training }: TrainingJobSpec, env: Env): Promise<WorkersEngine> {
  const device = deviceOf(workers);
  const forced = { engine: env['HAYATE_ENGINE'], device: env['HAYATE_DEVICE'] };
  const choice = chooseEngine(forced, { device, ...training }, (on) => isInstalled(env, on));
  if (!choice.ok) {
    if (choice.class === 'engineMissing') return { engine: undefined, settings: choice.settings };
    throw new DryRunError(choice.problems.join('; '));
  }
  const { settings } = choice;
  try {
    return { engine: await openEngine(choice.engine, settings), settings };
  } catch (error) {
    if (!(error instanceof EngineError && error.code === 'engineMissing')) throw error;
    // Planning a GPU job without a GPU is normal, but a plugin that the user chose is expected to load.
    if (forced.engine === 'xla' || env['HAYATE_XLA_PLUGIN']) console.error(error.message);
    return { engine: undefined, settings };
  }
}

export type Planned = Awaited<ReturnType<typeof planTraining>>;

function describeBaseModel({ model: { pretrained }, initializers }: Planned): Prediction['baseModel'] {
  if (pretrained?.source === undefined) return undefined;
  return {
    downloadBytes: pretrained.source.commit === undefined ? 0 : pretrained.weightsBytes,
    isReferenced: isWorthReferring(pretrained, initializers),
    exportsAdapter: exportsAdapter(pretrained),
  };
}

/** Describes the memory of a planned step. */
export function predictMemory(planned: Planned) {
  const { graph, plan, optimizerCosts, machine, counts } = planned;
  const moreBytes = plannedPeakBytes(planned) - plan.peak.bytes;
  const { allocatedBytes, plannedBytes } = plannedReuse(graph, plan.steady.events);
  const quantized = quantizedShapes(planned.model.pretrained);
  return {
    parameters: parameterCount(planned.captured),
    frozenParameters: (planned.initializers.frozen ?? []).reduce(
      (sum, { name, shape }) => sum + elementsOf(quantized.get(name) ?? shape),
      0,
    ),
    baseModel: describeBaseModel(planned),
    layers: graph.layerCount,
    peakBytes: peakBytes(planned),
    baseBytes: plan.baseBytes,
    memoryAccount: planned.memoryAccount,
    peakAt:
      moreBytes > 0
        ? `validation, which needs ${formatBytes(moreBytes)} more than a step`
        : describeEvent(graph, plan.steady.events[plan.peak.event]),
    hostBytes: hostBytes(planned, machine.worldSize),
    readAheadBytes: readAheadBytes({ ...planned, countsAhead: counts !== undefined }),
    allocatedBytes,
    reusedBytes: plannedBytes,
    sharding: planned.sharding.kind,
    choices: planned.notes,
    optimizerCosts,
  };
}

export interface ScalingRequest {
  options: ScalingOptions;
  /** The compute time per step on the GPU that the job is planned for. */
  estimatedSeconds?: number | undefined;
  /** With an estimate of the engine as its target. */
  planner: Planner;
  /** The workers' engine, if it is available locally. */
  engine: Engine | undefined;
  openData: () => Promise<ProgramData>;
  settings: EngineSettings;
  /** Ranks on one host share a link. */
  ranksPerHost: number;
  communication: Pick<TrainingJobSpec['communication'], 'order'> & { algorithm: AlgorithmSetting };
}

/**
 * Plans the job for each world size, as its workers would, and predicts an update.
 * @throws DryRunError if the compute time is not given and cannot be measured on this machine
 */
export async function predictScaling(input: ScalingRequest): Promise<Scaling> {
  const { options, planner, settings, communication, ranksPerHost } = input;
  const { request, target, traces, machine } = planner;
  const computeSeconds = options.stepSeconds ?? input.estimatedSeconds ?? (await measureStep(input));
  const isEstimated = options.stepSeconds === undefined && input.estimatedSeconds !== undefined;
  const { graph } = traces.training;
  const { gradientAccumulationSteps = 1 } = traces.optimizer;
  const { device, deterministic } = settings;
  const isCompiled = target.compiler !== undefined;
  const constants = assumedConstants(machine.link, ranksPerHost, device);
  const worlds: Scaling['worlds'][number][] = [];
  for (const worldSize of options.worldSizes) {
    if (worldSize > ranksPerHost && worldSize % ranksPerHost > 0)
      throw new DryRunError(`a world size of ${worldSize} does not fill nodes of ${ranksPerHost} ranks`);
    const { search, builder } = planner.with({ ranks: { worldSize, ranksPerPod: Math.min(worldSize, ranksPerHost) } });
    const { strategy, deviceBytes } = await search.choose(machine.deviceBytes);
    const { update } = await builder.compile(strategy);
    const factor = isEstimated ? 1 : (gradientAccumulationSteps * computeSeconds) / computeSecondsOf(update.operations);
    const operations = scaled(update.operations, factor);
    const inputs = { ...communication, ...update, worldSize, ranksPerHost, constants, device, deterministic };
    const fits = deviceBytes <= machine.deviceBytes;
    worlds.push({ ...predictWorld(operations, inputs, remediesOf(isCompiled)), sharding: update.sharding, fits });
  }
  return {
    options: { ...options, ...machine.link },
    computeSeconds,
    gradientBytes: parameterCount(graph) * (isCompiled ? gradientElementBytes(request) : 4),
    gradientAccumulationSteps,
    layerOf: graph.variables.map(({ layer }) => layer),
    worlds,
  };
}

function gradientElementBytes({ quantizedBits, gradientType }: Planner['request']): number {
  if (quantizedBits !== undefined) return quantizedElementBytes(quantizedBits);
  return gradientType === 'bf16' ? 2 : 4;
}

async function measureStep({ planner: { request }, engine, openData }: ScalingRequest): Promise<number> {
  const problem = (why: string, cause?: unknown) =>
    new DryRunError(
      `cannot measure the step time locally: ${why}; pass the compute time per step, for example --step-ms 100, or estimate it with --gpu`,
      {
        cause,
      },
    );
  if (engine === undefined) throw problem('the engine that the workers use is not on this machine');
  try {
    return await timeStep({ ...request, engine, data: await openData() }, () => performance.now());
  } catch (error) {
    throw problem(failureOf(error, undefined).message, error);
  }
}

const maxSteps = 20;
const maxMs = 3000;

/**
 * Measures the single-rank step time in seconds. Runs a few steps and returns the fastest, since other processes can
 * only slow a step down. An asynchronous engine may report two steps at once, so its steps are averaged instead.
 * Throws the same errors as {@link buildTraining}.
 * @param clock monotonic milliseconds
 */
export async function timeStep(request: BuildRequest, clock: () => number): Promise<number> {
  const training = await buildTraining({ ...request, singleRank: true });
  const steps: number[] = [];
  const startedMs = clock();
  await runTraining({
    training,
    reducer: singleRankReducer(training),
    state: training.initial,
    rank: 0,
    worldSize: 1,
    steps: maxSteps,
    checkpointEverySteps: Infinity,
    clock,
    post: (message) => {
      if (message.kind === 'step') steps.push(message.seconds);
    },
    // The first step is slow because it compiles kernels and allocates memory.
    stopAfter: () => (steps.length > 1 && clock() - startedMs > maxMs ? 0 : undefined),
  });
  if (request.engine.compiler === undefined) return Math.min(...steps);
  return steps.slice(1).reduce((sum, seconds) => sum + seconds) / (steps.length - 1);
}

function paddingWarnings({ globalBatchSize, worldSize }: { globalBatchSize: number; worldSize: number }): string[] {
  const waste = describePadding(globalBatchSize, worldSize);
  return waste === undefined
    ? []
    : [`padding ${waste}; to avoid that, make training.globalBatchSize a multiple of ${worldSize}`];
}

/**
 * Explains why the results of a program depend on how its global batch is split. The graph is searched for known
 * patterns, so an empty list is no proof of independence.
 */
export function splitWarnings(
  { captured: graph, optimizer, validation }: Pick<CompiledTraining, 'captured' | 'optimizer' | 'validation'>,
  { batchSize, globalBatchSize }: { batchSize: number; globalBatchSize: number },
): string[] {
  const samples = globalBatchSize * (optimizer.gradientAccumulationSteps ?? 1);
  const warnings: string[] = [];
  const isOfLoss = hasNonlinearAggregate(graph);
  if (isOfLoss || (validation !== undefined && hasNonlinearAggregate(validation.evaluation.captured))) {
    warnings.push(
      `${isOfLoss ? 'the loss' : 'a custom metric'} divides by a sum over the batch or is otherwise nonlinear in one, so it depends on how the batch is split; ` +
        `for a masked mean, return { sum, count }${isOfLoss ? ' with a count that depends only on the batch' : ''}`,
    );
  }
  if (samples === batchSize) return warnings;
  const scope = `${batchSize} of the ${samples} samples of an update`;
  const advice = 'keep the batch size per rank constant to compare runs';
  if (graph.nodes.some(({ kernel }) => kernel === 'BatchNormTraining'))
    warnings.push(`batch normalization computes its statistics from ${scope}; ${advice}, or use layerNormalization`);
  if (comparesSamples(graph, batchSize))
    warnings.push(`samples are compared with each other, as in a contrastive loss, but only ${scope}; ${advice}`);
  if (graph.randomInputs.length > 0)
    warnings.push(
      'dropout and other random ops are seeded per rank and step, so their noise depends on how the batch is split',
    );
  return warnings;
}

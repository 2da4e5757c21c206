import { peakBytes, plannedPeakBytes } from '../compile/budget/peak.ts';
import { hostBytes, type PlannedTraining, parameterCount, planTraining } from '../compile/build.ts';
import { defaultCacheDirectory, openExecutableCache } from '../compile/executable-cache.ts';
import { readAheadBytes } from '../compile/host-memory.ts';
import { warmupWarnings } from '../compile/optimizer/learning-rate.ts';
import { estimatedTarget, memoryOptionsOf, oncePerNode, type PlanTarget, targetOf } from '../compile/plan-target.ts';
import { Planner } from '../compile/planner.ts';
import { epochsOfSteps, totalSteps } from '../data/epochs.ts';
import { withExpertSwitch, xlaSettings } from '../engine/choose-engine.ts';
import { type Computation, tensorBytes } from '../engine/computation.ts';
import { type CompileOptions, computationOf, type EngineSettings } from '../engine/engine.ts';
import type { GpuModel } from '../engine/gpu-models.ts';
import { elementsOf } from '../engine/tensor.ts';
import { DevicelessCompiler } from '../engine/xla/deviceless.ts';
import { formatBytes } from '../format.ts';
import { needsExample } from '../graph/loss/objective.ts';
import { gpuMemoryLimitMib, limitProblem } from '../install/cuda/gpu-support.ts';
import { isInstalled } from '../install/xla/paths.ts';
import { describeEvent } from '../memory/explain.ts';
import { plannedReuse } from '../memory/planned-reuse.ts';
import { isWorthReferring } from '../models/hugging-face/base-model.ts';
import { exportsAdapter, quantizedMatrices } from '../program/pretrained.ts';
import { forecast, predictTradeOff } from './forecast.ts';
import {
  type DryRun,
  dryRunError,
  type Env,
  loadJob,
  onWorkersEngine,
  openData,
  planRequestOf,
  type WorkersEngine,
} from './local-job.ts';
import { DryRunError, type PlanOptions, type Prediction } from './prediction.ts';
import { selectedGpu } from './selected-gpu.ts';

interface Device extends Pick<Prediction, 'settings' | 'engine' | 'gpu'> {
  target: PlanTarget;
}

/**
 * Plans a job as its workers would, and predicts its memory and its speed.
 * @throws DryRunError
 */
export async function predict(run: DryRun, options: PlanOptions): Promise<Prediction> {
  const predictFor = (device: Device) =>
    predictOn(device, run, options).catch((error: unknown) => {
      throw dryRunError(run, error, caveatOf(device, error));
    });
  if (options.gpu !== undefined) return await predictFor(namedGpu(options.gpu, run));
  return await onWorkersEngine(run, (workers) => predictFor(workersDevice(workers, run)));
}

async function predictOn({ target, ...device }: Device, run: DryRun, options: PlanOptions): Promise<Prediction> {
  const { name, namespace, spec } = run.job;
  const { training, workers, memory } = spec;
  const job = await loadJob(run);
  const { program, context } = job;
  // Tokenizing is slow, so read the data only if the graph or the number of steps depends on the data. The size of a
  // classifier's passes follows from the lengths of its rows.
  const shapesGraph = needsExample(program.loss) || training.program.builtin === 'text-classification';
  const needsData = shapesGraph || (training.epochs ?? program.validation?.everyEpochs) !== undefined;
  const data = needsData ? await openData(run, job) : undefined;
  const steps = data === undefined ? training.steps : totalSteps(training, data.samples);
  const epochs = training.epochs ?? epochsOfSteps(training, data?.samples);

  const ofJob = await planRequestOf(run, job, data);
  const budget = memoryOptionsOf(memory, target, ofJob.ranks);
  const request = {
    ...ofJob,
    ...budget,
    link: options.link,
    compilation: compileOptions(run),
    comparesRecycling: !options.isBrief,
  };
  run.onActivity('tracing the model');
  const planner = await Planner.trace(request, target);
  const planned = await planTraining(request, target, planner);
  const speed = await forecast(planner, planned, { ...options, minPods: workers.minReplicas });
  return {
    name,
    namespace,
    workers: workers.replicas,
    ranks: context.worldSize,
    batchSize: context.batchSize,
    microBatchSize: planned.microBatchSize,
    globalBatchSize: context.globalBatchSize,
    ...device,
    requestedSharding: memory.sharding,
    ...predictMemory(planned),
    steps,
    ...(epochs !== undefined && steps !== undefined && { duration: { epochs, steps } }),
    recycling: planned.recyclingComparison,
    memoryPlan: planned.memoryPlan,
    packsRows: planned.rowPacking !== undefined,
    forecast: speed,
    warnings: [...planned.ignoredSettings, ...warmupWarnings(planned.optimizer.learningRate, steps)],
    ...(options.isVerbose && { tradeOff: await predictTradeOff(planner, planned.strategy) }),
  };
}

/** Returns compile options that use the executable cache of local runs, so that a later run need not compile again. */
function compileOptions({ job, env, onActivity }: DryRun): CompileOptions {
  return {
    store: openExecutableCache(defaultCacheDirectory(env), (message) => console.error(`${job.name}: ${message}`)),
    onProgress: ({ done, total }) => onActivity(`compiling, ${done}/${total} executables`),
  };
}

function caveatOf({ gpu }: Device, error: unknown): string {
  if (!gpu?.isAssumed || (error as { code?: unknown }).code !== 'memoryBudget') return '';
  const why = gpu.assumption === undefined ? '' : ` (${gpu.assumption})`;
  return `; this assumes the ${gpu.name.toUpperCase()}${why}, so name your GPU with --gpu`;
}

function workersDevice({ engine, settings }: WorkersEngine, run: DryRun): Device {
  if (engine !== undefined) return { settings, engine: engine.name, target: targetOf(engine) };
  if (settings.device === 'cpu') return { settings, engine, target: estimatedTarget(settings, true) };
  const { gpu, isAssumed, assumption } = selectedGpu(run.job.spec.workers);
  const described = { name: gpu.name, memoryBytes: gpu.memoryBytes, isAssumed, assumption };
  return { settings, engine, target: withMemoryLimit(estimatedTarget(settings, true, gpu), run.env), gpu: described };
}

/**
 * Returns the device for the GPU model given with `--gpu`. If XLA's GPU plugin is not installed, training plans for
 * this device are estimated instead of compiled.
 */
function namedGpu(gpu: GpuModel, { job, env }: DryRun): Device {
  const settings = withExpertSwitch(xlaSettings({ device: 'gpu', ...job.spec.training }), env['HAYATE_EXPERT_KERNELS']);
  const device = { settings, gpu: { name: gpu.name, memoryBytes: gpu.memoryBytes, isAssumed: false } };
  if (!isInstalled(env, 'gpu'))
    return { ...device, engine: undefined, target: withMemoryLimit(estimatedTarget(settings, true, gpu), env) };
  try {
    return { ...device, engine: 'xla', target: withMemoryLimit(devicelessTarget(settings, gpu, env), env) };
  } catch (cause) {
    throw new DryRunError((cause as Error).message, { cause });
  }
}

/** Applies HAYATE_GPU_MEMORY_LIMIT_MIB to a simulated GPU, just as the engine applies it to a real GPU. */
function withMemoryLimit(target: PlanTarget, env: Env): PlanTarget {
  const { name, memoryBytes } = target.gpu!;
  const limitMib = gpuMemoryLimitMib(env);
  const problem = limitProblem(limitMib, { name, memoryMiB: memoryBytes / 2 ** 20 });
  if (problem !== undefined) throw new DryRunError(problem);
  return { ...target, memory: { totalBytes: memoryBytes, limitBytes: limitMib && limitMib * 2 ** 20 } };
}

/**
 * Returns a target that compiles for the given GPU model, even if this machine has no such GPU.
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

function describeBaseModel({ model: { pretrained }, initializers }: PlannedTraining): Prediction['baseModel'] {
  if (pretrained?.source === undefined) return undefined;
  return {
    downloadBytes: pretrained.source.commit === undefined ? 0 : pretrained.weightsBytes,
    isReferenced: isWorthReferring(pretrained, initializers),
    exportsAdapter: exportsAdapter(pretrained),
  };
}

export function predictMemory(planned: PlannedTraining) {
  const { graph, plan, optimizerCosts, machine } = planned;
  const moreBytes = plannedPeakBytes(planned) - plan.peak.bytes;
  const { allocatedBytes, plannedBytes } = plannedReuse(plan);
  const quantized = quantizedMatrices(planned.model.pretrained);
  return {
    parameters: parameterCount(planned.captured),
    frozenParameters: (planned.initializers.frozen ?? []).reduce(
      (sum, { name, shape }) => sum + elementsOf(quantized.get(name)?.shape ?? shape),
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
    readAheadBytes: readAheadBytes(planned),
    allocatedBytes,
    reusedBytes: plannedBytes,
    sharding: planned.sharding.kind,
    choices: planned.notes,
    optimizerCosts,
  };
}

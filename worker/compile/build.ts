import type { TrainingState } from '../checkpoint/state.ts';
import { allTensors, mapTensors, totalBytes } from '../checkpoint/state-buffer.ts';
import { receiveBuffers } from '../communication/device/plan.ts';
import { shardingOf } from '../communication/schedule/sharding.ts';
import { type Bucket, gradientBuckets } from '../communication/types.ts';
import { ProgramData } from '../data/program-data.ts';
import type { DataSource } from '../data/source.ts';
import { type CompileOptions, computationOf } from '../engine/compiler.ts';
import type { Engine } from '../engine/engine.ts';
import { openWasmEngine } from '../engine/tfjs/wasm.ts';
import { withGradientAccumulation } from '../graph/accumulate.ts';
import { captureTraining } from '../graph/capture.ts';
import { estimateLayerCosts } from '../graph/cost-model.ts';
import type { Graph } from '../graph/graph.ts';
import type { Objective } from '../graph/loss/objective.ts';
import type { CaptureRequest } from '../graph/model.ts';
import type { SavedModel } from '../graph/saved-model.ts';
import { stockPeakBytes } from '../graph/stock/stock.ts';
import type { Plan } from '../memory/plan.ts';
import type { OptimizerOptions, TrainingProgram } from '../program/define.ts';
import { callProgram } from '../program/program-error.ts';
import { type Monitor, monitorOf } from '../validation/monitor.ts';
import { checkEpochs } from '../validation/schedule.ts';
import { hostMemoryBytes, readAheadBytes } from './host-memory.ts';
import { initialState, type StateInitializers, stateInitializers } from './initial-state.ts';
import { checkOptimizer } from './optimizer/check-optimizer.ts';
import { optimizerCosts } from './optimizer/optimizer-costs.ts';
import { checkWeightDecayPatterns } from './optimizer/optimizer-steps.ts';
import { allBuckets, type CountPlan, planCounts, planSkipVote } from './plan-counts.ts';
import { type EvaluationPlan, orderEvaluation } from './plan-evaluation.ts';
import { planHash } from './plan-hash.ts';
import { eagerStep, type StepOptions, segmentedStep } from './plan-step.ts';
import { type PlanTarget, targetOf } from './plan-target.ts';
import type { BuildSummary, PlanSummary } from './summary.ts';

export interface BuildRequest extends StepOptions {
  program: TrainingProgram;
  /** Already parsed by the program's schema. */
  parameters: unknown;
  /** Samples per rank and step. */
  batchSize: number;
  seed: number;
  engine: Engine;
  /** By default, the program's data is read on the calling thread. */
  data?: DataSource;
  /** The rank whose data shard is opened. Defaults to 0. */
  rank?: number;
  compilation?: CompileOptions;
}

/** A compiled training program. */
export interface CompiledTraining {
  request: BuildRequest;
  /** The graph that runs. With the XLA engine, its nodes are segments. */
  graph: Graph;
  /** The graph of single kernels. */
  captured: Graph;
  /** Human-readable notes on how the step was compiled. */
  notes: readonly string[];
  optimizer: OptimizerOptions;
  /** Human-readable notes on the time and memory cost of the optimizer options. */
  optimizerCosts: readonly string[];
  data: DataSource;
  buckets: readonly Bucket[];
  /** Set if the count of a loss term varies with the batch. */
  counts: CountPlan | undefined;
  /** Set if steps with non-finite values are skipped. */
  skipVote: Bucket | undefined;
  /** Computes the counts. Reading them from an asynchronous engine would drain its queue in every step. */
  countEngine: Engine;
  plan: Plan;
  /** Set on a GPU: the size of the all-reduce's receive buffers, which are not part of the plan. */
  gpu: { receiveBytes: number } | undefined;
  initializers: StateInitializers;
  /** The state of step 0, allocated on first access. A worker initializes its state buffer instead. */
  readonly initial: TrainingState;
  model: SavedModel;
  objective: Objective;
  /** Set if the program has validation data. */
  validation?: { evaluation: EvaluationPlan; monitor: Monitor };
}

/** Compiles a program to a graph and a memory plan. Throws for any program error detectable before the first step. */
export async function buildTraining(request: BuildRequest): Promise<CompiledTraining> {
  const { engine, program, parameters, batchSize, seed, rank = 0, ranks } = request;
  const worldSize = ranks?.worldSize ?? 1;
  const context = { parameters, rank, worldSize, batchSize, seed, startStep: 0, startSample: 0 };
  const data = request.data ?? (await ProgramData.open(program, context));
  checkEpochs(program.validation ?? {}, data.samples);
  const planned = await planTraining({ ...request, example: data.example }, targetOf(engine));
  const countEngine = planned.counts && engine.compiler ? await openWasmEngine() : engine;
  let initial: TrainingState | undefined;
  return {
    request,
    data,
    countEngine,
    ...planned,
    get initial() {
      initial ??= initialState(planned.initializers);
      return initial;
    },
  };
}

/** Like {@link buildTraining}, but needs no engine. Used for predictions. */
export async function planTraining(
  request: Omit<BuildRequest, 'engine'> & Pick<CaptureRequest<unknown>, 'example'>,
  target: PlanTarget,
): Promise<Omit<CompiledTraining, 'request' | 'data' | 'countEngine' | 'initial'>> {
  const { program, parameters, ranks = { worldSize: 1, order: 'Priority' }, compilation = {} } = request;
  const { compiler, bytesOf } = target;
  const optimizer = checkOptimizer(callProgram('optimizer', () => program.optimizer(parameters)));
  const traced = await captureTraining({
    ...request,
    fusedAttention: compiler !== undefined,
    largeWeights: 'deferred',
  });
  const { graph: captured, described, objective, countGraph } = traced;
  checkWeightDecayPatterns(optimizer, captured);

  const whole = (optimizer.gradientAccumulationSteps ?? 1) > 1 ? withGradientAccumulation(captured) : captured;
  const step = compiler
    ? segmentedStep(whole, optimizer, request, compiler.settings)
    : eagerStep(whole, optimizer, request);
  const { graph, buckets } = step;
  const { validation } = program;
  const ordered = validation && (await orderEvaluation(request, captured, target));
  const notes = await compiler?.compile(
    [...graph.nodes, ...(ordered?.graph.nodes ?? [])].map(computationOf),
    compilation,
  );

  const { plan, globalNormBytes } = step.plan(bytesOf);
  const evaluation = ordered?.plan();
  const counts = countGraph && planCounts(countGraph, buckets);
  const skipVote = request.maxSkippedSteps ? planSkipVote(allBuckets({ buckets, counts })) : undefined;
  const { urgent, bulk } = receiveBuffers(allBuckets({ buckets, counts, skipVote }), ranks.worldSize, ranks.order);
  return {
    optimizer,
    optimizerCosts: optimizerCosts({ optimizer, graph, buckets, extraBytes: globalNormBytes }),
    graph,
    captured,
    notes: notes === undefined ? [] : [describeSegments(graph, plan), ...traced.notes, ...notes],
    plan,
    gpu: compiler?.settings.device === 'gpu' ? { receiveBytes: 4 * (urgent + bulk) } : undefined,
    buckets,
    counts,
    skipVote,
    initializers: stateInitializers(traced, optimizer),
    model: { ...described.model, ...(request.example?.metadata && { metadata: request.example.metadata }) },
    objective,
    ...(validation &&
      evaluation && {
        validation: {
          evaluation,
          monitor: monitorOf(
            validation,
            evaluation.metrics.map(({ name }) => name),
          ),
        },
      }),
  };
}

function describeSegments({ nodes }: Graph, { steady }: Plan): string {
  const roles = steady.events.flatMap((event) => (event.kind === 'run' ? [nodes[event.node]?.role] : []));
  const counts = [...Map.groupBy(roles, (role) => role)].map(([role, { length }]) => `${length} ${role}`);
  return roles.length === 1 ? 'XLA runs a step as one segment' : `XLA runs a step as segments: ${counts.join(', ')}`;
}

/** Peak live bytes on this rank, across training and validation. */
export function plannedPeakBytes({ plan, validation }: Pick<CompiledTraining, 'plan' | 'validation'>): number {
  return Math.max(plan.peak.bytes, plan.baseBytes + (validation?.evaluation.extraBytes ?? 0));
}

/**
 * XLA's allocator does not split a free block that exceeds a request by less than its size and 128 MiB. The margin
 * covers one such block, or 15 % if that is more. It is empirical; see docs/benchmarks.md.
 */
function allocatorMargin(plannedBytes: number): number {
  return Math.ceil(Math.max(0.15 * plannedBytes, Math.min(plannedBytes, 128 * 2 ** 20)));
}

/** The predicted peak: exact on a CPU, and an upper bound for the allocator's peak on a GPU. */
export function peakBytes(training: Pick<CompiledTraining, 'plan' | 'validation' | 'gpu'>): number {
  const planned = plannedPeakBytes(training);
  return training.gpu === undefined ? planned : planned + allocatorMargin(planned) + training.gpu.receiveBytes;
}

/** See {@link hostMemoryBytes}. */
export function hostBytes(planned: Awaited<ReturnType<typeof planTraining>>, worldSize: number): number {
  return hostMemoryBytes({
    device: planned.gpu === undefined ? 'cpu' : 'gpu',
    peakBytes: peakBytes(planned),
    stateBytes: totalBytes(allTensors(planned.initializers)),
    gradientBytes:
      worldSize === 1 ? 0 : gradientBuckets(planned.buckets).reduce((sum, { elements }) => sum + 4 * elements, 0),
    readAheadBytes: readAheadBytes(planned),
  });
}

/** Builds the summary that is sent to the main thread and the other ranks. */
export async function describeTraining(training: CompiledTraining): Promise<BuildSummary> {
  const { request, captured: graph, initializers, optimizer } = training;
  return {
    kind: 'built',
    buckets: request.singleRank ? [] : allBuckets(training),
    layout: mapTensors(initializers, ({ name, shape }) => ({ name, shape })),
    hasInitialWeights: request.program.initialWeights !== undefined,
    hostBytes: hostBytes(training, request.ranks?.worldSize ?? 1),
    ...describePlan(training),
    stockPeakBytes: await stockPeakBytes({ ...request, example: training.data.example }),
    engine: request.engine.name,
    layers: graph.layerCount,
    parameters: parameterCount(graph),
    datasetSize: training.data.samples,
    ...((optimizer.gradientAccumulationSteps ?? 1) === 1 &&
      !shardingOf(training.buckets) &&
      !training.skipVote && { work: estimateLayerCosts(graph, 1) }),
  };
}

function describePlan(training: CompiledTraining): PlanSummary {
  const { optimizer, optimizerCosts, notes, graph, plan } = training;
  return {
    planHash: planHash(graph, plan, optimizer),
    predictedPeakBytes: peakBytes(training),
    choices: [...notes, ...optimizerCosts],
  };
}

export function parameterCount(graph: Graph): number {
  return graph.variables.reduce((sum, { value }) => sum + (graph.values[value]?.bytes ?? 0) / 4, 0);
}

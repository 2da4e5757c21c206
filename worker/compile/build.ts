import { createHash } from 'node:crypto';
import { quantizationBits } from '@hayate/crds/communication.ts';
import type { PodResources } from '@hayate/crds/pod-resources.ts';
import { parseBitRate } from '@hayate/crds/quantity.ts';
import { onlyEvaluates, type WorkerConfig } from '@hayate/crds/worker-config.ts';
import type { MemoryPlan, RecyclingComparison } from '@hayate/crds/worker-report.ts';
import { splitBatch } from '@hayate/crds/world-size.ts';
import { orderObstacle } from '../communication/schedule/comparison.ts';
import type { Bucket } from '../communication/types.ts';
import { ProgramData } from '../data/program-data.ts';
import type { DataSource } from '../data/source.ts';
import { allowancesOf, type MemoryAccount } from '../engine/device-memory.ts';
import { type Engine, type ExecutableStore } from '../engine/engine.ts';
import { openEngine } from '../engine/open.ts';
import { elementsOf } from '../engine/tensor.ts';
import { ConfigurationError } from '../errors/program-error.ts';
import { formatBytes } from '../format.ts';
import type { Graph } from '../graph/graph.ts';
import type { CaptureRequest } from '../graph/model.ts';
import type { SavedModel } from '../graph/saved-model.ts';
import { canonical } from '../io/canonical-json.ts';
import { type Plan } from '../memory/plan.ts';
import { describeLora } from '../models/pretrained-weights.ts';
import type { OptimizerOptions, TrainingProgram } from '../program/define.ts';
import { type Monitor, monitorOf } from '../program/validation/monitor.ts';
import { checkEpochs } from '../program/validation/schedule.ts';
import { compareRecycling } from './advice/recycling.ts';
import { expectedBaseWeights } from './base-weights.ts';
import { communicationBytes, peakBytes } from './budget/peak.ts';
import { choosePlan, memoryPlanOf } from './choose-plan.ts';
import { describeExpertFallback, ExpertKernelsFailure, expertKernelsOf } from './expert-fallback.ts';
import { describeFp8 } from './fp8-notes.ts';
import { heldStateBytes, runtimeBytes, stateHostBytes, stepHostBytes } from './host-memory.ts';
import { type StateInitializers, stateInitializers, stateLayout } from './initial-state.ts';
import type { Machine } from './machine.ts';
import { optimizerCosts } from './optimizer/optimizer-costs.ts';
import type { CompiledPlan, PlannerOptions } from './plan-builder.ts';
import { allBuckets, type CountPlan } from './plan-counts.ts';
import type { EvaluationPlan } from './plan-evaluation.ts';
import { type PlanTarget, targetOf } from './plan-target.ts';
import type { PlannedSharding } from './planned-sharding.ts';
import { Planner } from './planner.ts';
import { describeRowPacking, type RowPacking } from './row-packing.ts';
import type { WeightGathers } from './segments/all-gathers.ts';
import { offloadedBytesOf } from './segments/offloaded-weights.ts';
import { stepWork } from './step-work.ts';
import type { Strategy } from './strategy.ts';
import type { BuildSummary } from './summary.ts';
import type { ModelledUpdate } from './update-operations.ts';

export interface BuildRequest extends PlannerOptions {
  program: TrainingProgram;
  /** Already parsed by the program's schema. */
  parameters: unknown;
  /** Samples per rank and step. */
  batchSize: number;
  paddingSamples?: number;
  seed: number;
  engine: Engine;
  /** By default, the program's data is read on the calling thread. */
  data?: DataSource;
  /** The rank whose data shard is opened. Defaults to 0. */
  rank?: number;
  /** Caches the chosen plan, so that other ranks and restarts need not search for it. See `choosePlan`. */
  planCache?: ExecutableStore;
  /** Whether to describe the plan for the job's reports, and to estimate its peak with and without recycling. */
  comparesRecycling?: boolean;
  /** Called once the model is traced, before the much slower planning and compiling. */
  onTraced?: ((traced: TracedTraining) => void) | undefined;
}

export function buildOptionsOf(
  { training, memory, communication, pod }: Pick<WorkerConfig, 'training' | 'memory' | 'communication' | 'pod'>,
  ranks: { worldSize: number; ranksPerPod: number },
) {
  const { quantization, gradientPrecision, algorithm, order } = communication;
  return {
    ...splitBatch(training.globalBatchSize, ranks.worldSize),
    microBatchSize: training.microBatchSize,
    seed: training.seed,
    recycling: memory.recycling,
    sharding: memory.sharding,
    offloading: memory.offloading,
    bitsPerSecond: parseBitRate(communication.bandwidth),
    singleRank: ranks.worldSize === 1,
    onlyEvaluates: onlyEvaluates({ training }),
    maxSkippedSteps: training.maxSkippedSteps,
    algorithm,
    order,
    gradientType: gradientPrecision === 'BFloat16' ? ('bf16' as const) : ('f32' as const),
    quantizedBits: quantization && quantizationBits[quantization],
    ranks,
    pod,
  };
}

export function globalBatchSizeOf({ batchSize, paddingSamples = 0 }: BuildRequest, worldSize: number): number {
  return batchSize * worldSize - paddingSamples;
}

export interface CompiledTraining {
  request: BuildRequest;
  /**
   * The graph of one micro-batch. With the XLA engine, each node is a segment: a group of kernels compiled together.
   */
  graph: Graph;
  /** The samples per rank and micro-batch. A step has `strategy.microBatches` of them. */
  microBatchSize: number;
  /** Set if a micro-batch takes a varying number of passes, which pack its rows. Otherwise it takes one. */
  rowPacking: RowPacking | undefined;
  /**
   * The traced graph, with one node per kernel. Its batch is `request.microBatchSize`, or else a rank's whole batch.
   */
  captured: Graph;
  /** The traced graph of the plan's own pass, which may be smaller than `captured`, or packed differently. */
  tracedPass: Graph;
  notes: readonly string[];
  ignoredSettings: readonly string[];
  optimizer: OptimizerOptions;
  /** Human-readable notes on the time and memory cost of the optimizer options. */
  optimizerCosts: readonly string[];
  data: DataSource;
  buckets: readonly Bucket[];
  /**
   * The plan that computes each loss term's denominator, such as the number of unmasked tokens. Undefined if all
   * denominators are constant.
   */
  counts: CountPlan | undefined;
  /**
   * The ranks all-reduce this bucket to agree on whether to skip a step that has non-finite values. Undefined if the
   * job does not skip non-finite steps.
   */
  skipVote: Bucket | undefined;
  /** The engine that computes `counts`. It is never XLA, because reading the counts would stall XLA in every step. */
  countEngine: Engine;
  plan: Plan;
  update: ModelledUpdate;
  /** Why `communication.order` has no effect on this plan. Undefined if the order can matter. */
  orderObstacle: string | undefined;
  /** Set if the request has `comparesRecycling`, and the comparison applies to the plan. */
  recyclingComparison: RecyclingComparison | undefined;
  /** Set if the request has `comparesRecycling`. */
  memoryPlan: MemoryPlan | undefined;
  machine: Machine;
  /** A breakdown of the GPU's memory. Set if the plan allocates from a GPU memory pool. */
  memoryAccount: MemoryAccount | undefined;
  strategy: Strategy;
  sharding: PlannedSharding;
  /** Set if weights are sharded or offloaded. */
  gathers: WeightGathers | undefined;
  device: 'cpu' | 'gpu';
  initializers: StateInitializers;
  /** The names of the weights that a new job leaves out of its checkpoints, because its base model has them. */
  baseWeights: ReadonlySet<string>;
  model: SavedModel;
  validation?: { evaluation: EvaluationPlan; monitor: Monitor };
}

export type TracedTraining = Pick<CompiledTraining, 'initializers' | 'model'>;

export type PlannedTraining = Omit<CompiledTraining, 'request' | 'data' | 'countEngine'>;

/** Compiles a program to a graph and a memory plan. Throws for any program error that is detectable before training. */
export async function buildTraining(request: BuildRequest): Promise<CompiledTraining> {
  const { engine, program, parameters, batchSize, seed, rank = 0, ranks } = request;
  const worldSize = ranks?.worldSize ?? 1;
  const globalBatchSize = globalBatchSizeOf(request, worldSize);
  const context = { parameters, rank, worldSize, batchSize, globalBatchSize, seed, startStep: 0, startSample: 0 };
  const data = request.data ?? (await ProgramData.open(program, context));
  checkEpochs(program.validation ?? {}, data.samples);
  const planned = await planTraining({ ...request, example: data.example }, targetOf(engine));
  const countEngine = planned.counts && engine.compiler ? await openEngine('wasm') : engine;
  return { request, data, countEngine, ...planned };
}

/** Like {@link buildTraining}, but needs no engine. `hayate plan` and `hayate validate` call it directly. */
export async function planTraining(
  request: Omit<BuildRequest, 'engine'> & Pick<CaptureRequest<unknown>, 'example'>,
  target: PlanTarget,
  traced?: Planner,
): Promise<PlannedTraining> {
  const planner = traced ?? (await Planner.trace(request, target));
  const { optimizer, training } = planner.traces;
  const { graph: captured, described } = training;
  const initializers = stateInitializers(training, optimizer);
  const model = { ...described.model, ...(request.example?.metadata && { metadata: request.example.metadata }) };
  request.onTraced?.({ initializers, model });
  let chosen: Awaited<ReturnType<typeof choosePlan>>;
  try {
    chosen = await choosePlan(planner, request.planCache);
  } catch (error) {
    if (!(error instanceof ExpertKernelsFailure)) throw error;
    target.compiler!.expertKernels!.reject(error.message);
    // A new planner has none of the old estimates.
    return await planTraining({ ...request, onTraced: undefined }, target, planner.with({}));
  }
  const {
    globalNormBytes,
    evaluation,
    segmentNotes,
    searchNote,
    tradeOff: _tradeOff,
    isStored,
    peakBytes: _,
    computations: _compiled,
    poolBytes,
    ...planned
  } = chosen;
  const { machine } = planner;
  const { graph, plan, buckets } = planned;
  const { validation } = request.program;
  const obstacle = orderObstacle({
    worldSize: machine.worldSize,
    isSharded: planned.sharding.kind !== 'None',
    clipsByGlobalNorm: 'globalNorm' in (optimizer.clip ?? {}),
    skipsNonFiniteSteps: Boolean(request.maxSkippedSteps),
    gradientBuckets: buckets.length,
  });
  const isOrderIgnored = request.order === 'FIFO' && obstacle !== undefined;
  const ignoredOrder = isOrderIgnored ? [`communication.order: FIFO has no effect, because ${obstacle}`] : [];
  return {
    ...planned,
    machine,
    orderObstacle: obstacle,
    recyclingComparison: request.comparesRecycling ? await compareRecycling(planner, planned.strategy) : undefined,
    memoryPlan: request.comparesRecycling ? await memoryPlanOf(planner, chosen) : undefined,
    memoryAccount: poolBytes === undefined ? undefined : memoryAccountOf(planner, chosen, poolBytes),
    optimizer,
    optimizerCosts: optimizerCosts({
      optimizer,
      graph,
      buckets,
      sharding: planned.sharding,
      extraBytes: globalNormBytes,
    }),
    captured,
    ignoredSettings: [...planner.ignoredSettings, ...ignoredOrder, ...cappedHeadroom(planner, chosen)],
    notes: [
      ...describeLora(described.model),
      ...describeRowPacking(planned.rowPacking),
      ...describeFp8(captured, planned.strategy, target),
      ...describeExpertFallback(target),
      ...(segmentNotes === undefined ? [] : [...describeSegments(graph, plan), ...training.notes, ...segmentNotes]),
      ...(searchNote === undefined ? [] : [searchNote]),
      ...(isStored ? ['built the plan of rank 0 or of an earlier attempt, without searching'] : []),
    ],
    initializers,
    baseWeights: expectedBaseWeights(model, initializers),
    model,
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

function cappedHeadroom({ request, capacityBytes }: Planner, { peakBytes, plan }: CompiledPlan): string[] {
  const { requestedHeadroomBytes = 0 } = request;
  const spareBytes = capacityBytes - peakBytes;
  if (requestedHeadroomBytes <= spareBytes) return [];
  const problem = `memory.headroom is ${formatBytes(requestedHeadroomBytes)}, but the plan leaves only ${formatBytes(spareBytes)}`;
  const roomyBytes = capacityBytes - requestedHeadroomBytes;
  const budget = `, or ask for a smaller plan with memory.budget: ${Math.floor(roomyBytes / 2 ** 20)}Mi`;
  return [`${problem} of the GPU for it; lower the setting${roomyBytes > plan.baseBytes ? budget : ''}`];
}

function memoryAccountOf({ target, machine }: Planner, compiled: CompiledPlan, poolBytes: number): MemoryAccount {
  const gpu = target.memory!;
  const plan = { peakBytes: compiled.peakBytes, collectiveBytes: communicationBytes(compiled.graph) };
  return { totalBytes: gpu.totalBytes, poolBytes, ...plan, ...allowancesOf(gpu, machine) };
}

function describeSegments({ nodes }: Graph, { steady }: Plan): string[] {
  const roles = steady.events.flatMap((event) => (event.kind === 'run' ? [nodes[event.node]?.role] : []));
  const counts = [...Map.groupBy(roles, (role) => role)].map(([role, { length }]) => `${length} ${role}`);
  if (roles.length === 0) return [];
  return [roles.length === 1 ? 'XLA runs a step as one segment' : `XLA runs a step as segments: ${counts.join(', ')}`];
}

/** Host memory to request for one rank. See host-memory.ts. */
export function hostBytes(planned: PlannedTraining, worldSize: number): number {
  const engineBytes = planned.device === 'cpu' ? peakBytes(planned) : 0;
  const stateBytes = stateHostBytes(planned, { ...planned.machine, worldSize }) + offloadedBytesOf(planned.graph);
  return stateBytes + stepHostBytes(planned, worldSize) + engineBytes;
}

/**
 * Refuses a local job whose weights and optimizer state alone exceed the machine's memory. The kernel would otherwise
 * kill some process while they are loaded.
 * @throws ConfigurationError
 */
export function checkLocalMemory(planned: PlannedTraining, machineBytes: number): void {
  const { graph, plan, device, machine } = planned;
  const rankBytes = heldStateBytes(planned) + offloadedBytesOf(graph) + (device === 'cpu' ? plan.baseBytes : 0);
  const neededBytes = machine.worldSize * rankBytes;
  if (neededBytes <= machineBytes) return;
  const problem = `the job keeps ${formatBytes(neededBytes)} of weights and optimizer state in host memory`;
  const remedies = [
    ...(machine.worldSize > 1 ? ['fewer ranks'] : []),
    'a smaller model',
    'LoRA with quantization: nf4',
  ];
  const advice = `use ${remedies.join(', ')}, or a machine with more memory`;
  throw new ConfigurationError(
    [`${problem}, but this machine has ${formatBytes(machineBytes)}; ${advice}`],
    'memoryBudget',
  );
}

/** Returns a warning if a pod needs more host memory than its spec states. */
export function hostMemoryProblem(planned: PlannedTraining, pod: PodResources | undefined): string | undefined {
  const { worldSize, ranksPerPod } = planned.machine;
  const neededBytes = ranksPerPod * hostBytes(planned, worldSize);
  if (planned.graph.offloaded && neededBytes > (pod?.memoryRequestBytes ?? Infinity)) {
    const problem = `a pod offloads weights, and so needs about ${formatBytes(neededBytes)} of host memory`;
    const risk = `it requests only ${formatBytes(pod!.memoryRequestBytes!)}, so its node may evict it`;
    return `${problem}; ${risk}; raise the request in the resources of workers.template`;
  }
  // `runtimeBytes` (Node.js and native libraries) is a generous estimate. Leave it out here, to avoid false warnings.
  if (neededBytes - ranksPerPod * runtimeBytes[planned.device] <= (pod?.memoryBytes ?? Infinity)) return undefined;
  const budgetAdvice = planned.device === 'cpu' ? ', or make a step need less with memory.budget' : '';
  return (
    `a pod needs about ${formatBytes(neededBytes)} of host memory, but has ${formatBytes(pod!.memoryBytes!)}, ` +
    `so it may be killed or evicted; raise the memory in the resources of workers.template${budgetAdvice}`
  );
}

export function describeTraining(training: CompiledTraining): BuildSummary {
  const { request, captured: graph } = training;
  const { microBatches } = training.strategy;
  const gpu = request.engine.allReduce?.device;
  const globalBatchSize = globalBatchSizeOf(request, training.machine.worldSize);
  const passes = (globalBatchSize / training.microBatchSize) * (training.rowPacking?.passes ?? 1);
  const choosesSharding = gpu !== undefined && (request.sharding ?? 'Auto') === 'Auto';
  return {
    kind: 'built',
    buckets: request.singleRank ? [] : allBuckets(training),
    awaitsAll: training.update.awaitsAll,
    sharding: training.sharding.kind,
    layout: stateLayout(training, request),
    bfloat16Weights: bfloat16WeightsOf(training.graph),
    hostBytes: hostBytes(training, training.machine.worldSize),
    planHash: planHash(training),
    predictedPeakBytes: peakBytes(training),
    ...(training.graph.offloaded && { offloadedBytes: offloadedBytesOf(training.graph) }),
    memoryAccount: training.memoryAccount,
    microBatches,
    packedPasses: training.rowPacking && Math.round(microBatches * training.rowPacking.passes),
    choices: [...training.notes, ...training.optimizerCosts],
    engine: request.engine.name,
    parameters: parameterCount(graph),
    stepWork: stepWork(training.tracedPass, gpu, training.machine.precision, passes),
    datasetSize: training.data.samples,
    operations: training.update.operations,
    orderObstacle: training.orderObstacle,
    recyclingComparison: training.recyclingComparison,
    memoryPlan: training.memoryPlan,
    plannedBitsPerSecond: choosesSharding ? training.machine.link.bitsPerSecond : undefined,
    layerGradients: layerGradientsOf(graph),
    expertKernels: expertKernelsOf(graph, targetOf(request.engine)),
  };
}

function layerGradientsOf({ variables, layerCount }: Graph): number[] {
  const reduced = variables.filter(({ kind }) => kind !== 'accumulated');
  const byLayer = Map.groupBy(reduced, ({ layer }) => layer);
  const elementsIn = (layer: number) =>
    (byLayer.get(layer) ?? []).reduce((sum, { shape }) => sum + elementsOf(shape), 0);
  return Array.from({ length: layerCount }, (_, at) => elementsIn(at + 1));
}

function bfloat16WeightsOf({ constants, values, offloaded = [] }: Graph): Set<string> {
  return new Set([
    ...constants.flatMap(({ value, weight }) => (weight && values[value]!.storage === 'bf16' ? weight : [])),
    ...offloaded.flatMap(({ type, members }) => (type === 'bf16' ? members.map(({ weight }) => weight) : [])),
  ]);
}

export function parameterCount(graph: Graph): number {
  return graph.variables.reduce((sum, { value }) => sum + (graph.values[value]?.bytes ?? 0) / 4, 0);
}

/** The SHA-256 of everything that all ranks must share: the graph, its constants, its schedule and the optimizer. */
function planHash({ graph, plan, optimizer, strategy: { microBatches } }: PlannedTraining): string {
  const hash = createHash('sha256');
  const { constants, ...structure } = graph;
  hash.update(canonical({ structure, events: plan.steady.events, optimizer, microBatches }));
  for (const { value, data, weight } of constants) {
    hash.update(`constant ${value} ${weight ?? ''} `);
    // Weight values are skipped: all ranks load them from the same state.
    if (weight === undefined) hash.update(new Uint8Array(data.buffer, data.byteOffset, data.byteLength));
  }
  return hash.digest('hex');
}

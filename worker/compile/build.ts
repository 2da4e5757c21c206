import type { TrainingState } from '../checkpoint/state.ts';
import { receiveBuffers } from '../communication/device/plan.ts';
import { type BucketSizes, planBuckets } from '../communication/schedule/buckets.ts';
import type { AllReducePlan, Bucket } from '../communication/types.ts';
import { ProgramData } from '../data/program-data.ts';
import type { DataSource } from '../data/source.ts';
import type { CompileOptions } from '../engine/compiler.ts';
import type { Engine } from '../engine/engine.ts';
import { slotNamesOf } from '../engine/updates.ts';
import { withGradientAccumulation } from '../graph/accumulate.ts';
import { captureTraining } from '../graph/capture.ts';
import { estimateLayerCosts } from '../graph/cost-model.ts';
import type { Graph, Node, Value } from '../graph/graph.ts';
import type { Objective } from '../graph/loss/objective.ts';
import type { CaptureRequest } from '../graph/model.ts';
import type { SavedModel } from '../graph/saved-model.ts';
import { stockPeakBytes } from '../graph/stock/stock.ts';
import { onePass } from '../memory/actions.ts';
import { type Plan, planStep } from '../memory/plan.ts';
import type { OptimizerOptions, TrainingProgram } from '../program/define.ts';
import { callProgram } from '../program/program-error.ts';
import { type Monitor, monitorOf } from '../validation/monitor.ts';
import { checkEpochs } from '../validation/schedule.ts';
import { initialState } from './initial-state.ts';
import { checkOptimizer } from './optimizer/check-optimizer.ts';
import { optimizerCosts } from './optimizer/optimizer-costs.ts';
import { checkWeightDecayPatterns, passesOf } from './optimizer/optimizer-steps.ts';
import { allBuckets, type CountPlan, planCounts } from './plan-counts.ts';
import { type EvaluationPlan, planEvaluation } from './plan-evaluation.ts';
import { planHash } from './plan-hash.ts';
import type { BuildSummary, PlanSummary } from './summary.ts';

export interface BuildRequest {
  program: TrainingProgram;
  /** Already parsed by the program's schema. */
  parameters: unknown;
  /** Samples per rank and step. */
  batchSize: number;
  seed: number;
  recycling: boolean;
  engine: Engine;
  /** The world size is 1, so there is no all-reduce. See planStep. */
  singleRank?: boolean;
  /** By default, the program's data is read on the calling thread. */
  data?: DataSource;
  /** The rank whose data shard is opened. Defaults to 0. */
  rank?: number;
  /** Determines the size of the receive buffers on a GPU. Omitted for a single rank, which needs none. */
  ranks?: Pick<AllReducePlan, 'worldSize' | 'order'>;
  /** Overrides the default bucket sizes. */
  bucketSizes?: BucketSizes;
  /** The element type in which an XLA engine all-reduces gradients. Defaults to f32. */
  gradientType?: 'f32' | 'bf16';
  compilation?: CompileOptions;
}

/** A compiled training program. */
export interface CompiledTraining {
  request: BuildRequest;
  graph: Graph;
  optimizer: OptimizerOptions;
  /** Human-readable notes on the time and memory cost of the optimizer options. */
  optimizerCosts: readonly string[];
  data: DataSource;
  buckets: readonly Bucket[];
  /** Set if the count of a loss term varies with the batch. */
  counts: CountPlan | undefined;
  plan: Plan;
  initial: TrainingState;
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
  const planRequest = { ...request, example: data.example };
  return {
    request,
    data,
    ...(await planTraining(planRequest, (graph) => nodeBytes(engine, graph), engine.allReduce !== undefined)),
  };
}

/**
 * Like {@link buildTraining}, but needs no engine. Used for predictions.
 * @param bytesOf returns the bytes that a node allocates while it runs
 */
export async function planTraining(
  request: Omit<BuildRequest, 'engine'> & Pick<CaptureRequest<unknown>, 'example'>,
  bytesOf: (graph: Graph) => (node: Node) => number,
  isOnGpu: boolean,
): Promise<Omit<CompiledTraining, 'request' | 'data'>> {
  const { program, parameters, recycling, singleRank = false, ranks = { worldSize: 1, order: 'Priority' } } = request;
  const optimizer = checkOptimizer(callProgram('optimizer', () => program.optimizer(parameters)));
  const { graph: captured, initial, described, objective, countGraph } = await captureTraining(request);
  const sizes = captured.variables.map(({ index, layer }) => ({ index, layer, elements: initial[index]?.length ?? 0 }));
  const buckets = singleRank ? [] : planBuckets(sizes, request.bucketSizes);
  checkWeightDecayPatterns(optimizer, captured);
  const optimizerSlots = slotNamesOf(optimizer).length;
  const counts = countGraph && planCounts(countGraph, bytesOf(countGraph), buckets);
  const received = receiveBuffers(allBuckets({ buckets, counts }), ranks.worldSize, ranks.order);
  // One all-reduce of counts is always in flight, so its buffer is resident too.
  const gpu = isOnGpu
    ? { receiveBytes: 4 * (received.urgent + received.bulk + (counts?.bucket?.elements ?? 0)) }
    : undefined;
  const planOf = (graph: Graph, passes = passesOf(optimizer)) =>
    planStep({
      graph,
      nodeBytes: bytesOf(graph),
      constraintBytes: constraintBytes(graph, bytesOf, recycling),
      buckets,
      optimizerSlots,
      passes,
      singleRank,
      gpu,
      recycling,
    });
  const graph = (optimizer.gradientAccumulationSteps ?? 1) > 1 ? withGradientAccumulation(captured) : captured;
  const plan = planOf(graph);
  const waits = passesOf(optimizer).all.length > 0;
  const extraBytes = waits ? plan.peak.bytes - planOf(graph, onePass).peak.bytes : 0;
  const { validation } = program;
  const evaluation = validation && (await planEvaluation(request, captured, bytesOf));
  return {
    optimizer,
    optimizerCosts: optimizerCosts({ optimizer, graph, buckets, extraBytes }),
    graph,
    plan,
    buckets,
    counts,
    initial: { ...initialState(captured, initial, optimizer), frozen: described.frozen },
    model: { ...described.model, ...(request.example?.metadata && { metadata: request.example.metadata }) },
    objective,
    ...(evaluation && {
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

/** Peak live bytes on this rank, across training and validation. */
export function peakBytes({ plan, validation }: Pick<CompiledTraining, 'plan' | 'validation'>): number {
  return Math.max(plan.peak.bytes, plan.baseBytes + (validation?.evaluation.extraBytes ?? 0));
}

function constraintBytes(graph: Graph, bytesOf: (graph: Graph) => (node: Node) => number, recycling: boolean) {
  return new Map(
    graph.variables.flatMap(({ index, constraint }) => {
      if (constraint === undefined) return [];
      const { peak, baseBytes } = planConstraint(constraint, bytesOf(constraint), recycling);
      return [[index, peak.bytes - baseBytes]];
    }),
  );
}

/** Peak bytes that `engine` allocates while running a node of `graph`. */
export function nodeBytes(engine: Engine, graph: Graph): (node: Node) => number {
  const valueOf = (id: number) => graph.values[id] as Value;
  return (node) => engine.runBytes(node, valueOf);
}

/** Bytes of a node's outputs, excluding engine-specific temporaries. */
export function outputBytes(graph: Graph): (node: Node) => number {
  return ({ outputs }) => outputs.reduce((sum, id) => sum + (graph.values[id] as Value).bytes, 0);
}

/** Builds the summary that is sent to the main thread and the other ranks. */
export async function describeTraining(training: CompiledTraining): Promise<BuildSummary> {
  const { request, graph, initial, optimizer } = training;
  return {
    kind: 'built',
    buckets: allBuckets(training),
    initial,
    ...describePlan(training),
    stockPeakBytes: await stockPeakBytes({ ...request, example: training.data.example }),
    engine: request.engine.name,
    layers: graph.layerCount,
    parameters: parameterCount(graph),
    datasetSize: training.data.samples,
    ...((optimizer.gradientAccumulationSteps ?? 1) === 1 && { work: estimateLayerCosts(graph, 1) }),
  };
}

function describePlan(training: CompiledTraining): PlanSummary {
  const { optimizer, optimizerCosts, graph, plan } = training;
  return {
    planHash: planHash(graph, plan, optimizer),
    predictedPeakBytes: peakBytes(training),
    choices: optimizerCosts,
  };
}

export function parameterCount(graph: Graph): number {
  return graph.variables.reduce((sum, { value }) => sum + (graph.values[value]?.bytes ?? 0) / 4, 0);
}

/** Plans a weight constraint, which assigns its variable and needs no communication. */
export function planConstraint(graph: Graph, bytesOf: Parameters<typeof planStep>[0]['nodeBytes'], recycling: boolean) {
  return planStep({ graph, nodeBytes: bytesOf, buckets: [], optimizerSlots: 0, singleRank: true, recycling });
}

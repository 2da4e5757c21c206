import type { ShardingKind } from '@hayate/crds/memory.ts';
import { type BucketSizes, defaultMaxBucketBytes, planBuckets } from '../communication/schedule/buckets.ts';
import type { Bucket } from '../communication/types.ts';
import type { QuantizedBits } from '../engine/block-quantization.ts';
import type { EngineSettings } from '../engine/engine.ts';
import { elementsOf } from '../engine/tensor.ts';
import { slotNamesOf } from '../engine/updates.ts';
import type { Graph, Node, Variable } from '../graph/graph.ts';
import type { Action } from '../memory/event.ts';
import { onePass, type Plan, planMemory, planStep } from '../memory/plan.ts';
import type { OptimizerOptions } from '../program/define.ts';
import { type Speeds, secondsOfKernels } from './machine.ts';
import { passesOf } from './optimizer/optimizer-steps.ts';
import type { PlanTarget } from './plan-target.ts';
import { type PlannedSharding, type PodRanks, workingShards } from './planned-sharding.ts';
import { eagerCosts, type RecomputedWork } from './recomputation/costs.ts';
import { withRecomputation } from './recomputation/duplicate.ts';
import { lossAccumulatorOf } from './rewrites/micro-batches.ts';
import { shardableWeights, type WeightGathers } from './segments/all-gathers.ts';
import { segmentTraining } from './segments/segments.ts';

export interface StepOptions {
  recycling: boolean;
  /** The world size is 1, so there is no all-reduce. */
  singleRank?: boolean;
  /** If positive, even a single rank collects its gradients in buckets, to check that they are finite. */
  maxSkippedSteps?: number | undefined;
  /** The job has `steps: 0`. Its step then only lays out the weights: it has no events, and nothing to compile. */
  onlyEvaluates?: boolean;
  /** Defaults to one rank. */
  ranks?: PodRanks;
  /** Defaults to `None`. Any other kind needs XLA. */
  sharding?: ShardingKind | undefined;
  bucketSizes?: BucketSizes;
  /** The element type in which XLA all-reduces gradients or, with sharding, sends them between pods. Default: f32. */
  gradientType?: 'f32' | 'bf16';
  /** See `communication.quantization`, and `gradientFormatOf` for where this and `gradientType` apply. */
  quantizedBits?: QuantizedBits | undefined;
  /** This and the following options fix a dimension of the `Strategy`, which the planner otherwise chooses. */
  forwardSegments?: number | undefined;
  recomputation?: number | undefined;
  microBatches?: number | undefined;
  regathered?: number | undefined;
}

/** A step whose order is decided. Its memory can be planned once its segments, if any, are compiled. */
export interface OrderedStep {
  graph: Graph;
  /** The nodes of `graph` that run. */
  nodes: readonly Node[];
  buckets: readonly Bucket[];
  sharding: PlannedSharding;
  /** Set if weights are sharded. */
  gathers?: WeightGathers | undefined;
  /** The forward and the recomputed work of one micro-batch. */
  recomputation: RecomputedWork;
  secondsOf: (node: Node, speeds: Speeds) => number;
  /** Plans the memory. `globalNormBytes` is the part of the peak due to clipping by global norm, if known. */
  plan: (bytesOf: PlanTarget['bytesOf']) => { plan: Plan; globalNormBytes: number };
}

/** Orders a step for an engine that runs one kernel at a time. */
export function eagerStep(captured: Graph, optimizer: OptimizerOptions, options: StepOptions): OrderedStep {
  const { recycling, bucketSizes, maxSkippedSteps, microBatches } = options;
  const graph = withRecomputation(captured, options.recomputation ?? 0, options.forwardSegments);
  const singleRank = options.singleRank === true && !maxSkippedSteps;
  const sizes = graph.variables
    .filter(({ kind }) => kind !== 'accumulated')
    .map(({ index, layer, shape }) => ({ index, layer, elements: elementsOf(shape) }));
  const buckets = planBuckets(singleRank ? [] : sizes, bucketSizes);
  const passes = passesOf(optimizer);
  const plan: OrderedStep['plan'] = (bytesOf) => {
    const request = {
      graph,
      nodeBytes: bytesOf(graph),
      constraintBytes: constraintBytes(graph, bytesOf, recycling),
      buckets,
      optimizerSlots: slotNamesOf(optimizer).length,
      singleRank,
      recycling,
      microBatches,
      resetLoss: resetsLoss(optimizer, options) ? [zeroing(lossAccumulatorOf(graph))] : undefined,
    };
    if (options.onlyEvaluates) return { plan: planMemory({ actions: [] }, request), globalNormBytes: 0 };
    const planned = planStep({ ...request, passes });
    const withoutNorm = passes.all.length > 0 ? planStep({ ...request, passes: onePass }) : planned;
    return { plan: planned, globalNormBytes: planned.peak.bytes - withoutNorm.peak.bytes };
  };
  const costs = eagerCosts(graph);
  // Find the recomputed nodes. Their outputs are new values, whose ids follow those of the captured graph.
  const copies = graph.nodes.filter(({ outputs: [output = -1] }) => output >= captured.values.length);
  const forward = graph.nodes.filter(({ role }) => role === 'forward');
  const recomputation = { forward: forward.map(costs.workOf), recomputed: copies.map(costs.workOf) };
  const secondsOf = (node: Node, speeds: Speeds) => secondsOfKernels([costs.workOf(node)], speeds);
  const nodes = options.onlyEvaluates ? [] : graph.nodes;
  return {
    graph,
    nodes,
    buckets,
    sharding: plannedSharding(captured, 'None', undefined),
    recomputation,
    secondsOf,
    plan,
  };
}

/** Orders a step for an engine that compiles segments. */
export function segmentedStep(
  captured: Graph,
  optimizer: OptimizerOptions,
  options: StepOptions,
  { device, precision }: EngineSettings,
): OrderedStep {
  const { recycling, singleRank, ranks, bucketSizes, maxSkippedSteps } = options;
  const { forwardSegments, recomputation, microBatches = 1, sharding: kind = 'None' } = options;
  const { gradientType = 'f32', quantizedBits } = options;
  const { worldSize = 1, ranksPerPod = 1 } = ranks ?? {};
  const sharding = { ...plannedSharding(captured, kind, ranks), ...(quantizedBits && { quantizedBits }) };
  const hasMicroBatches = microBatches * (optimizer.gradientAccumulationSteps ?? 1) > 1;
  // If a rank's working copy holds whole weights, gathering them again needs no communication, so always do so.
  const regathered = sharding.frozenShards === 1 ? 1 : (options.regathered ?? 0);
  // On GPUs, buckets are split at run time, once the link and the segments are timed. See schedule/launches.ts.
  const maxBucketBytes = bucketSizes?.maxBytes ?? (device === 'gpu' ? 2 ** 40 : defaultMaxBucketBytes);
  const skipsNonFinite = Boolean(maxSkippedSteps);
  const allReduce = singleRank && !skipsNonFinite ? undefined : { worldSize, gradientType, maxBucketBytes };
  const shardingOptions = { worldSize, ranksPerPod, gradientType, quantizedBits, regathered, hasMicroBatches };
  const step = segmentTraining(captured, {
    optimizer,
    device,
    precision,
    recycling,
    forwardSegments,
    recomputation,
    allReduce,
    sharding: kind === 'None' ? undefined : { kind, ...shardingOptions },
    shardedWeights: sharding.weights,
    skipsNonFinite,
    resetsLoss: resetsLoss(optimizer, options),
  });
  const { graph, buckets, gathers, prologue } = step;
  const variants = options.onlyEvaluates ? { actions: [], prologue } : step;
  const ofPrologue = (prologue ?? []).flatMap((action) => (action.kind === 'run' ? graph.nodes[action.node]! : []));
  const nodes = options.onlyEvaluates ? ofPrologue : graph.nodes;
  const plan: OrderedStep['plan'] = (bytesOf) => ({
    plan: planMemory(variants, { graph, nodeBytes: bytesOf(graph), optimizerSlots: 0, recycling, microBatches }),
    globalNormBytes: 0,
  });
  const secondsOf = ({ id }: Node, speeds: Speeds) => speeds.segmentSeconds + secondsOfKernels(step.work[id]!, speeds);
  return { graph, nodes, buckets, sharding, gathers, recomputation: step.recomputation, secondsOf, plan };
}

/** Determines which tensors a kind of sharding splits, and into how many shards. */
export function plannedSharding(captured: Graph, kind: ShardingKind, ranks: PodRanks | undefined): PlannedSharding {
  if (kind === 'None') return { kind, shards: 1, frozenShards: 1, weights: new Set() };
  const frozenShards = workingShards(kind, ranks);
  const weights = shardableWeights(captured, frozenShards > 1);
  return { kind, shards: ranks?.worldSize ?? 1, frozenShards, weights };
}

/** See `StepVariants.resetLoss`. */
function resetsLoss({ gradientAccumulationSteps = 1 }: OptimizerOptions, { microBatches = 1 }: StepOptions): boolean {
  return gradientAccumulationSteps > 1 && microBatches > 1;
}

function zeroing({ index, value }: Variable): Action {
  return { kind: 'accumulate', variable: index, value, isLast: true };
}

function constraintBytes(graph: Graph, bytesOf: PlanTarget['bytesOf'], recycling: boolean) {
  return new Map(
    graph.variables.flatMap(({ index, constraint }) => {
      if (constraint === undefined) return [];
      const { peak, baseBytes } = planConstraint(constraint, bytesOf(constraint), recycling);
      return [[index, peak.bytes - baseBytes]];
    }),
  );
}

/** Plans a weight constraint, which assigns its variable and needs no communication. */
export function planConstraint(graph: Graph, nodeBytes: (node: Node) => number, recycling: boolean): Plan {
  return planStep({ graph, nodeBytes, buckets: [], optimizerSlots: 0, singleRank: true, recycling });
}

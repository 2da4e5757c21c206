import { type CompileOptions, computationOf } from '../engine/engine.ts';
import { GraphError } from '../errors/graph-error.ts';
import { withGradientAccumulation } from '../graph/accumulate.ts';
import { type CapturedTraining, captureTraining, type EvaluationGraph } from '../graph/capture.ts';
import type { Graph } from '../graph/graph.ts';
import { type CaptureRequest, withBatchSize } from '../graph/model.ts';
import type { Plan } from '../memory/plan.ts';
import type { OptimizerOptions } from '../program/define.ts';
import { peakBytes } from './budget/peak.ts';
import type { SearchOptions } from './budget/search-space.ts';
import type { Strategy } from './budget/strategy.ts';
import type { Machine, MachineOptions } from './machine.ts';
import { allBuckets, planCounts, planSkipVote } from './plan-counts.ts';
import { type OrderedEvaluation, orderEvaluation, traceEvaluation } from './plan-evaluation.ts';
import { eagerStep, type OrderedStep, segmentedStep } from './plan-step.ts';
import type { PlanTarget } from './plan-target.ts';
import type { PlannedSharding } from './planned-sharding.ts';
import { chunkLoss } from './rewrites/chunk-loss.ts';
import { foldRepeats } from './rewrites/fold-repeats.ts';
import { scalesWithBatch, withMicroBatchAccumulation, withWholeFeeds } from './rewrites/micro-batches.ts';
import { type ModelledUpdate, updateOperations } from './update-operations.ts';

export interface PlannerOptions extends SearchOptions, MachineOptions {
  algorithm?: string;
  compilation?: CompileOptions;
  onEstimate?: () => void;
  /** Called before each strategy is compiled. Several strategies may be compiled until one fits in memory. */
  onCompile?: (sharding: PlannedSharding) => void;
}

export type PlanRequest = PlannerOptions & CaptureRequest<unknown>;

export interface Traces {
  optimizer: OptimizerOptions;
  training: CapturedTraining;
  evaluation: EvaluationGraph | undefined;
  signatures: readonly string[];
  /** Rewritten graphs, keyed by source graph and then by `Derivation` as JSON. Undefined marks a failed rewrite. */
  derived: Map<Graph, Map<string, Graph | undefined>>;
}

type Derivation =
  | { kind: 'microBatch'; microBatches: number }
  | { kind: 'folded'; periods: number }
  | { kind: 'step'; lossChunks: number; accumulates: boolean };

export type CompiledPlan = Awaited<ReturnType<PlanBuilder['compile']>>;

/**
 * Builds the execution plan for a strategy. Methods return undefined if the strategy does not apply to the model. The
 * parameter `periods` asks for a shallower model, whose repeated group of layers occurs only `periods` times.
 */
export class PlanBuilder {
  readonly request: PlanRequest;
  readonly target: PlanTarget;
  readonly traces: Traces;
  readonly machine: Machine;

  constructor(request: PlanRequest, target: PlanTarget, traces: Traces, machine: Machine) {
    this.request = request;
    this.target = target;
    this.traces = traces;
    this.machine = machine;
  }

  /** Builds and compiles the plan for the full model, and computes its memory use from the sizes that XLA reports. */
  async compile(strategy: Strategy) {
    const step = await this.orderStep(strategy);
    if (step === undefined) throw new RangeError(`${JSON.stringify(strategy)} does not apply to this model`);
    const { compiler, bytesOf } = this.target;
    const ordered = await this.orderEvaluation(strategy, step);
    this.request.onCompile?.(step.sharding);
    const nodes = [...step.nodes, ...(ordered?.graph.nodes ?? [])];
    const computations = compiler ? nodes.map(computationOf) : [];
    const segmentNotes = await compiler?.compile(computations, this.request.compilation ?? {});

    const { buckets, sharding, gathers } = step;
    const { countGraph, isSingleMean } = this.traces.training;
    const { device } = this.machine;
    const { plan, globalNormBytes } = step.plan(bytesOf);
    const evaluation = ordered?.plan(step.graph, bytesOf);
    const counts = countGraph && planCounts(countGraph, buckets, isSingleMean);
    return {
      strategy,
      graph: withWholeFeeds(step.graph, strategy.microBatches),
      plan,
      update: this.modelUpdate(step, plan),
      evaluation,
      buckets,
      counts,
      skipVote: this.request.maxSkippedSteps ? planSkipVote(allBuckets({ buckets, counts })) : undefined,
      sharding,
      gathers,
      device,
      globalNormBytes,
      peakBytes: peakBytes({ plan, device, validation: evaluation && { evaluation } }),
      computations,
      segmentNotes,
    };
  }

  async orderStep(strategy: Strategy, periods?: number): Promise<OrderedStep | undefined> {
    const graph = await this.#stepGraph(strategy, periods);
    if (graph === undefined) return undefined;
    const { optimizer, training } = this.traces;
    const { compiler } = this.target;
    const depth = periods === undefined ? 1 : periods / training.graph.repeats!.count;
    const options = { ...this.request, ...strategy, forwardSegments: depth * strategy.forwardSegments };
    return compiler
      ? segmentedStep(graph, optimizer, options, compiler.settings)
      : eagerStep(graph, optimizer, options);
  }

  /** Orders the nodes of the validation graph, which runs one micro-batch at a time. Undefined without validation. */
  async orderEvaluation(
    { microBatches, lossChunks }: Strategy,
    { gathers }: OrderedStep,
    periods?: number,
  ): Promise<OrderedEvaluation | undefined> {
    const { evaluation, training } = this.traces;
    if (evaluation === undefined) return undefined;
    const micro = await this.#ofMicroBatch(evaluation.graph, microBatches, async (request) => {
      const { graph } = await traceEvaluation(request, training.graph, this.target);
      return graph;
    });
    const graph = this.#folded(micro ?? evaluation.graph, periods)!;
    return orderEvaluation({ ...evaluation, graph }, this.target, lossChunks, gathers);
  }

  modelUpdate({ graph, buckets, secondsOf, sharding }: OrderedStep, plan: Plan): ModelledUpdate {
    const { gradientAccumulationSteps = 1, clip = {} } = this.traces.optimizer;
    const isDrained = Boolean(this.request.maxSkippedSteps);
    const planned = { graph, plan, buckets, gradientAccumulationSteps, isDrained };
    return {
      sharding: sharding.kind,
      buckets,
      awaitsAll: 'globalNorm' in clip || sharding.kind !== 'None' || isDrained,
      operations: updateOperations(planned, secondsOf, this.machine),
    };
  }

  /** Whether the training and validation graphs can both be shortened to `periods` repetitions of their layers. */
  canFold(periods: number): boolean {
    const { training, evaluation } = this.traces;
    const graphs = evaluation === undefined ? [training.graph] : [training.graph, evaluation.graph];
    return graphs.every((graph) => this.#folded(graph, periods) !== undefined);
  }

  /** Traces a micro-batch, folds its layers, adds the accumulators, and chunks the loss. */
  async #stepGraph({ microBatches, lossChunks, sharding }: Strategy, periods: number | undefined) {
    const whole = this.traces.training.graph;
    const traced = await this.#ofMicroBatch(whole, microBatches, async (request) => {
      const { graph } = await captureTraining(request);
      return scalesWithBatch(whole, graph, microBatches) ? { ...graph, repeats: whole.repeats } : undefined;
    });
    const folded = traced && this.#folded(traced, periods);
    if (folded === undefined) return undefined;
    // A sharded step needs no extra variables for gradient accumulation. It accumulates directly into the gradient
    // shards.
    const accumulates =
      sharding === 'None' && microBatches * (this.traces.optimizer.gradientAccumulationSteps ?? 1) > 1;
    return this.#derive(folded, { kind: 'step', lossChunks, accumulates }, () => {
      const averaged = microBatches === 1 ? folded : withMicroBatchAccumulation(folded, microBatches);
      return chunkLoss(accumulates ? withGradientAccumulation(averaged) : averaged, lossChunks);
    });
  }

  /** Traces the graph of one micro-batch. Undefined if the program hard-codes its batch size. */
  async #ofMicroBatch(
    whole: Graph,
    microBatches: number,
    trace: (request: PlanRequest) => Promise<Graph | undefined>,
  ): Promise<Graph | undefined> {
    if (microBatches === 1) return whole;
    const derived = this.#derivedFrom(whole);
    const key = JSON.stringify({ kind: 'microBatch', microBatches } satisfies Derivation);
    if (!derived.has(key)) {
      const resized = withBatchSize(this.request, this.request.batchSize / microBatches);
      derived.set(key, await trace(resized).catch(ignoreFixedBatchSize));
    }
    return derived.get(key);
  }

  #folded(graph: Graph, periods: number | undefined): Graph | undefined {
    if (periods === undefined) return graph;
    return this.#derive(graph, { kind: 'folded', periods }, () => graph.repeats && foldRepeats(graph, periods));
  }

  #derive(source: Graph, derivation: Derivation, derive: () => Graph | undefined): Graph | undefined {
    const derived = this.#derivedFrom(source);
    const key = JSON.stringify(derivation);
    if (!derived.has(key)) derived.set(key, derive());
    return derived.get(key);
  }

  #derivedFrom(source: Graph): Map<string, Graph | undefined> {
    const { derived } = this.traces;
    if (!derived.has(source)) derived.set(source, new Map());
    return derived.get(source)!;
  }
}

/**
 * Ignores a GraphError, and rethrows any other error. If tracing with a different batch size throws a GraphError, the
 * model has a hard-coded batch size.
 */
export function ignoreFixedBatchSize(error: unknown): undefined {
  if (!(error instanceof GraphError)) throw error;
}

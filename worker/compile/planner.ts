import { receiveBuffers } from '../communication/device/plan.ts';
import { type CompileOptions, computationOf } from '../engine/compiler.ts';
import type { Computation } from '../engine/computation.ts';
import { withGradientAccumulation } from '../graph/accumulate.ts';
import { type CapturedTraining, captureTraining, type EvaluationGraph } from '../graph/capture.ts';
import type { Graph } from '../graph/graph.ts';
import { GraphError } from '../graph/graph-error.ts';
import { needsExample } from '../graph/loss/objective.ts';
import { type CaptureRequest, withBatchSize } from '../graph/model.ts';
import type { OptimizerOptions } from '../program/define.ts';
import { ConfigurationError, callProgram } from '../program/program-error.ts';
import { fitBudget } from './budget/fit.ts';
import { peakBytes } from './budget/peak.ts';
import { describeChoice, describeRefusal } from './budget/report.ts';
import { fastestStrategy, type SearchSpace, StrategySearch } from './budget/search.ts';
import type { Estimate, Strategy } from './budget/strategy.ts';
import { checkOptimizer } from './optimizer/check-optimizer.ts';
import { checkWeightDecayPatterns } from './optimizer/optimizer-steps.ts';
import { allBuckets, planCounts, planSkipVote } from './plan-counts.ts';
import { type OrderedEvaluation, orderEvaluation, traceEvaluation } from './plan-evaluation.ts';
import { eagerStep, type OrderedStep, type StepOptions, segmentedStep } from './plan-step.ts';
import { estimatedSegmentBytes, type PlanTarget } from './plan-target.ts';
import { maxRecomputationLevel } from './recomputation/select.ts';
import { chunkLoss } from './rewrites/chunk-loss.ts';
import {
  microBatchObstacle,
  scalesWithBatch,
  withMicroBatchAccumulation,
  withWholeFeeds,
} from './rewrites/micro-batches.ts';
import { defaultForwardSegments } from './segments/outline.ts';

export interface PlannerOptions extends StepOptions {
  /** The limit for the predicted peak of a rank. By default there is none. */
  budgetBytes?: number | undefined;
  /** Fixes the number of chunks of the output head and loss. */
  lossChunks?: number | undefined;
  compilation?: CompileOptions;
}

type Request = PlannerOptions & CaptureRequest<unknown>;

interface Traces {
  optimizer: OptimizerOptions;
  training: CapturedTraining;
  evaluation: EvaluationGraph | undefined;
}

interface Ordered {
  step: OrderedStep;
  evaluation: OrderedEvaluation | undefined;
}

/** More chunks or micro-batches would save little, and slow down planning and compilation. */
const maxParts = 32;
const maxForwardSegments = 64;
/** Sharding sends no more bytes, but overlaps less. The network is unknown, so this fraction of a step is assumed. */
const shardingPenalty = 0.05;

/** Plans training and validation within a memory budget. It connects a traced program with the search in budget/. */
export class Planner {
  readonly traces: Traces;
  readonly search: StrategySearch;
  /** Why micro-batches are ruled out, if they are. */
  readonly obstacle: string | undefined;
  readonly #request: Request;
  readonly #target: PlanTarget;
  readonly #space: SearchSpace;
  readonly #graphs = new Map<string, Graph | undefined>();
  readonly #evaluations = new Map<number, OrderedEvaluation>();

  /** Throws for any error in the program's model, loss, metrics or optimizer. */
  static async trace(given: Request, target: PlanTarget): Promise<Planner> {
    if (given.shardOptimizer && target.compiler === undefined) {
      throw new ConfigurationError(
        [
          'memory.shardOptimizer needs the XLA engine; run `hayate install cpu` or `hayate install gpu` (Linux x64), use a worker image that has XLA, or omit the setting',
        ],
        'needsXla',
      );
    }
    const request = { ...given, fusedAttention: target.compiler !== undefined, largeWeights: 'deferred' as const };
    const { program, parameters } = request;
    const optimizer = checkOptimizer(callProgram('optimizer', () => program.optimizer(parameters)));
    const training = await captureTraining(request);
    checkWeightDecayPatterns(optimizer, training.graph);
    const evaluation = program.validation && (await traceEvaluation(request, training.graph, target));
    return new Planner(request, target, { optimizer, training, evaluation });
  }

  private constructor(request: Request, target: PlanTarget, traces: Traces) {
    this.#request = request;
    this.#target = target;
    this.traces = traces;
    this.obstacle = obstacleOf(request, traces);
    this.#space = searchSpace(request, traces.training.graph, this.obstacle === undefined, target);
    this.search = new StrategySearch(this.#space, (strategy) => this.#estimate(strategy));
  }

  /** Compiles the fastest plan that fits. Otherwise throws ConfigurationError with the smallest budget. */
  async plan() {
    const { budgetBytes } = this.#request;
    if (budgetBytes === undefined) return { ...(await this.#compile(fastestStrategy(this.#space))), choice: undefined };
    const { capacityBytes = Infinity, isEstimate = false } = this.#target;
    const refuse = (smallest: { peakBytes: number; plan: { baseBytes: number } }, isEstimated: boolean) => {
      const sizes = { budgetBytes, smallestBytes: smallest.peakBytes, baseBytes: smallest.plan.baseBytes };
      return new ConfigurationError(
        [describeRefusal({ ...sizes, capacityBytes, isEstimate: isEstimated, obstacle: this.obstacle })],
        'memoryBudget',
      );
    };
    const first = await this.search.choose(budgetBytes);
    // Autotuning a step that exceeds the whole GPU could itself run out of memory.
    if (first.peakBytes > Math.max(budgetBytes, capacityBytes))
      throw refuse(this.#size((await this.#order(first.strategy)) as Ordered, estimatedSegmentBytes), true);
    const compiled = new Set<Computation>();
    const { chosen, ...result } = await fitBudget(this.search, budgetBytes, async (strategy) => {
      const attempt = await this.#compile(strategy);
      for (const computation of computationsOf(attempt.graph, attempt.evaluation?.graph)) compiled.add(computation);
      return attempt;
    });
    const fits = result.peakBytes <= budgetBytes;
    // Only now, so that each attempt reuses the executables that it has in common with earlier ones.
    const kept = new Set(fits ? computationsOf(result.graph, result.evaluation?.graph) : []);
    this.#target.compiler?.unload(compiled.difference(kept));
    if (!fits) throw refuse(result, isEstimate);
    const fastest = await this.search.choose(Infinity);
    return { ...result, choice: chosen === fastest ? undefined : describeChoice(budgetBytes, fastest, chosen) };
  }

  /**
   * The estimated peak for another batch size without micro-batches: that of `base`, or with full recomputation and the
   * most loss chunks if that is lower. Infinite if the model does not accept that size.
   */
  async smallPeakAt(batchSize: number, base: Strategy): Promise<number> {
    const other =
      batchSize === this.#request.batchSize
        ? this
        : await Planner.trace(withBatchSize(this.#request, batchSize), this.#target).catch(ignoreFixedBatchSize);
    const strategy = { ...base, recomputation: maxRecomputationLevel, microBatches: 1 };
    const chunked = await other?.search.estimate({ ...strategy, lossChunks: maxParts });
    const candidates = [
      chunked ?? (await other?.search.estimate({ ...strategy, lossChunks: 1 })),
      await other?.search.estimate({ ...base, microBatches: 1 }),
    ];
    return Math.min(...candidates.map((candidate) => candidate?.peakBytes ?? Infinity));
  }

  async #estimate(strategy: Strategy): Promise<Estimate | undefined> {
    const ordered = await this.#order(strategy);
    if (ordered === undefined) return undefined;
    const sized = this.#size(ordered, this.#target.compiler ? estimatedSegmentBytes : this.#target.bytesOf);
    const { time, recomputedFraction } = ordered.step.timing();
    return {
      peakBytes: sized.peakBytes,
      time: time * (strategy.microBatches + (strategy.shardOptimizer ? shardingPenalty : 0)),
      recomputedFraction,
    };
  }

  async #compile(strategy: Strategy) {
    const ordered = await this.#order(strategy);
    if (ordered === undefined) throw new RangeError(`${JSON.stringify(strategy)} does not apply to this model`);
    const { step, evaluation } = ordered;
    const notes = await this.#target.compiler?.compile(
      computationsOf(step.graph, evaluation?.graph),
      this.#request.compilation ?? {},
    );
    const graph = withWholeFeeds(step.graph, strategy.microBatches);
    return { ...this.#size(ordered, this.#target.bytesOf), graph, strategy, notes };
  }

  async #order(strategy: Strategy): Promise<Ordered | undefined> {
    const graph = await this.#graph(strategy.microBatches, strategy.lossChunks);
    if (graph === undefined) return undefined;
    const [{ optimizer }, { compiler }, options] = [this.traces, this.#target, { ...this.#request, ...strategy }];
    return {
      step: compiler
        ? segmentedStep(graph, optimizer, options, compiler.settings, this.#target.usesCollectives)
        : eagerStep(graph, optimizer, options),
      // Validation has no micro-batches, so it needs more chunks for the same size.
      evaluation: this.#evaluation(Math.min(maxParts, strategy.lossChunks * strategy.microBatches)),
    };
  }

  #size({ step, evaluation: ordered }: Ordered, bytesOf: PlanTarget['bytesOf']) {
    const { ranks = { worldSize: 1, order: 'Priority' }, maxSkippedSteps } = this.#request;
    const [{ buckets }, { countGraph }] = [step, this.traces.training];
    const { plan, globalNormBytes } = step.plan(bytesOf);
    const evaluation = ordered?.plan(step.graph, bytesOf);
    const counts = countGraph && planCounts(countGraph, buckets);
    const skipVote = maxSkippedSteps ? planSkipVote(allBuckets({ buckets, counts })) : undefined;
    const device = this.#target.compiler?.settings.device ?? 'cpu';
    const { urgent, bulk } = receiveBuffers(allBuckets({ buckets, counts, skipVote }), ranks.worldSize, ranks.order);
    const receiveBytes = this.#target.usesCollectives ? 0 : 4 * (urgent + bulk);
    const bytes = peakBytes({ plan, device, receiveBytes, validation: evaluation && { evaluation } });
    return { plan, globalNormBytes, evaluation, buckets, counts, skipVote, device, receiveBytes, peakBytes: bytes };
  }

  async #graph(microBatches: number, lossChunks: number): Promise<Graph | undefined> {
    const key = `${microBatches} ${lossChunks}`;
    if (!this.#graphs.has(key)) {
      const unchunked = await (lossChunks === 1 ? this.#accumulatingGraph(microBatches) : this.#graph(microBatches, 1));
      this.#graphs.set(key, unchunked && chunkLoss(unchunked, lossChunks));
    }
    return this.#graphs.get(key);
  }

  async #accumulatingGraph(microBatches: number): Promise<Graph | undefined> {
    const { training, optimizer } = this.traces;
    if (microBatches === 1)
      return (optimizer.gradientAccumulationSteps ?? 1) > 1 ? withGradientAccumulation(training.graph) : training.graph;
    const resized = withBatchSize(this.#request, this.#request.batchSize / microBatches);
    const micro = await captureTraining(resized).catch(ignoreFixedBatchSize);
    return micro && scalesWithBatch(training.graph, micro.graph, microBatches)
      ? withMicroBatchAccumulation(micro.graph, microBatches)
      : undefined;
  }

  #evaluation(lossChunks: number): OrderedEvaluation | undefined {
    const { evaluation } = this.traces;
    if (evaluation !== undefined && !this.#evaluations.has(lossChunks))
      this.#evaluations.set(lossChunks, orderEvaluation(evaluation, this.#target, lossChunks));
    return this.#evaluations.get(lossChunks);
  }
}

function computationsOf(step: Graph, evaluation: Graph | undefined): Computation[] {
  return [...step.nodes, ...(evaluation?.nodes ?? [])].map(computationOf);
}

/** The model was traced once already, so a GraphError is due to the new batch size. */
function ignoreFixedBatchSize(error: unknown): undefined {
  if (!(error instanceof GraphError)) throw error;
}

function obstacleOf(
  { program, maxSkippedSteps, batchSize }: Request,
  { optimizer, training }: Traces,
): string | undefined {
  if ((optimizer.gradientAccumulationSteps ?? 1) > 1) return 'the optimizer sets gradientAccumulationSteps';
  if (maxSkippedSteps) return 'training.maxSkippedSteps is set';
  if (needsExample(program.loss)) return 'a custom loss may not be a mean over samples';
  return microBatchObstacle(training.graph, batchSize);
}

/** A dimension that the request sets is fixed. */
function searchSpace(request: Request, graph: Graph, allowsMicroBatches: boolean, target: PlanTarget): SearchSpace {
  const unlessFixed = <T>(fixed: T | undefined, values: T[]) => (fixed === undefined ? values : [fixed]);
  const doubling = (first: number, max: number): number[] => (first > max ? [] : [first, ...doubling(2 * first, max)]);
  const isSingleRank = request.singleRank === true || (request.ranks?.worldSize ?? 1) === 1;
  const canShard = !isSingleRank && target.compiler !== undefined;
  const divisors = [1];
  for (let count = 2; count <= (allowsMicroBatches ? maxParts : 1); count++) {
    if (request.batchSize % count === 0 && count >= 2 * divisors.at(-1)) divisors.push(count);
  }
  return {
    recomputation: unlessFixed(request.recomputation, [...Array(maxRecomputationLevel + 1).keys()]),
    forwardSegments: unlessFixed(
      request.forwardSegments,
      doubling(
        defaultForwardSegments(graph, canShard && target.compiler?.settings.device === 'cpu'),
        maxForwardSegments,
      ),
    ),
    lossChunks: unlessFixed(request.lossChunks, doubling(1, maxParts)),
    microBatches: unlessFixed(request.microBatches, divisors),
    shardOptimizer: canShard ? unlessFixed(request.shardOptimizer, [false, true]) : [false],
  };
}

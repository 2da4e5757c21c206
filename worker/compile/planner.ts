import { computeSecondsOf } from '../communication/schedule/predict-step.ts';
import type { Computation } from '../engine/computation.ts';
import { type CompileOptions, computationOf } from '../engine/engine.ts';
import { withGradientAccumulation } from '../graph/accumulate.ts';
import { type CapturedTraining, captureTraining, type EvaluationGraph } from '../graph/capture.ts';
import type { Graph } from '../graph/graph.ts';
import { GraphError } from '../graph/graph-error.ts';
import { needsExample } from '../graph/loss/objective.ts';
import { type CaptureRequest, withBatchSize } from '../graph/model.ts';
import type { Plan } from '../memory/plan.ts';
import type { OptimizerOptions } from '../program/define.ts';
import { ConfigurationError, callProgram } from '../program/program-error.ts';
import { smallestWorldSize } from './budget/fewest-ranks.ts';
import { fitBudget } from './budget/fit.ts';
import { peakBytes } from './budget/peak.ts';
import { describeChoice, describeRefusal } from './budget/report.ts';
import { fastestStrategy, type SearchSpace } from './budget/search.ts';
import {
  checkSharding,
  maxForwardSegments,
  maxParts,
  type SearchOptions,
  shardingOptions,
} from './budget/search-space.ts';
import { ShardingSearch } from './budget/sharding-search.ts';
import type { Estimate, Strategy } from './budget/strategy.ts';
import { checkOptimizer } from './optimizer/check-optimizer.ts';
import { checkWeightDecayPatterns } from './optimizer/optimizer-steps.ts';
import { allBuckets, planCounts, planSkipVote } from './plan-counts.ts';
import { type OrderedEvaluation, orderEvaluation, traceEvaluation } from './plan-evaluation.ts';
import { eagerStep, type OrderedStep, segmentedStep } from './plan-step.ts';
import { estimatedBytes, type PlanTarget } from './plan-target.ts';
import type { PodRanks } from './planned-sharding.ts';
import { maxRecomputationLevel } from './recomputation/select.ts';
import { chunkLoss } from './rewrites/chunk-loss.ts';
import {
  microBatchObstacle,
  scalesWithBatch,
  withMicroBatchAccumulation,
  withWholeFeeds,
} from './rewrites/micro-batches.ts';
import { assumedUpdateSeconds, type ModelledUpdate, updateOperations } from './update-operations.ts';

export interface PlannerOptions extends SearchOptions {
  /** The limit for the predicted peak of a rank. By default there is none. */
  budgetBytes?: number | undefined;
  /** `communication.bandwidth`. */
  bitsPerSecond?: number | undefined;
  compilation?: CompileOptions;
  /** Called for each plan that is estimated. The search for a large model takes minutes. */
  onEstimate?: () => void;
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

/** Ordinary Ethernet. The link is not measured, so that all attempts of a job choose the same plan. */
const defaultBitsPerSecond = 25e9;

/** Plans training and validation within a memory budget. It connects a traced program with the search in budget/. */
export class Planner {
  readonly traces: Traces;
  readonly search: ShardingSearch;
  /** Why micro-batches are ruled out, if they are. */
  readonly obstacle: string | undefined;
  readonly #request: Request;
  readonly #target: PlanTarget;
  readonly #spaces: readonly SearchSpace[];
  readonly #graphs: Map<string, Graph | undefined>;
  readonly #evaluations = new Map<number, OrderedEvaluation>();

  /** Throws for any error in the program's model, loss, metrics or optimizer. */
  static async trace(given: Request, target: PlanTarget): Promise<Planner> {
    checkSharding(given, target);
    const request = { ...given, fusedAttention: target.compiler !== undefined, largeWeights: 'deferred' as const };
    const { program, parameters } = request;
    const optimizer = checkOptimizer(callProgram('optimizer', () => program.optimizer(parameters)));
    const training = await captureTraining(request);
    checkWeightDecayPatterns(optimizer, training.graph);
    const evaluation = program.validation && (await traceEvaluation(request, training.graph, target));
    return new Planner(request, target, { optimizer, training, evaluation });
  }

  private constructor(
    request: Request,
    target: PlanTarget,
    traces: Traces,
    graphs = new Map<string, Graph | undefined>(),
  ) {
    this.#graphs = graphs;
    this.#request = request;
    this.#target = target;
    this.traces = traces;
    this.obstacle = obstacleOf(request, traces);
    const { training, optimizer } = traces;
    const model = { graph: training.graph, optimizer, allowsMicroBatches: this.obstacle === undefined };
    const options = shardingOptions(request, model, target);
    this.#spaces = options.map(({ space }) => space);
    this.search = new ShardingSearch(options, (strategy) => this.#estimate(strategy));
  }

  /** The planner of the same program and batch per rank on other ranks. */
  withRanks(ranks: PodRanks): Planner {
    const request = { ...this.#request, ranks, singleRank: ranks.worldSize === 1 };
    return new Planner(request, this.#target, this.traces, this.#graphs);
  }

  /** Compiles the fastest plan that fits. Otherwise throws ConfigurationError with the smallest budget. */
  async plan() {
    const { budgetBytes } = this.#request;
    if (budgetBytes === undefined) {
      const [only, ...others] = this.#spaces;
      const strategy = others.length === 0 ? fastestStrategy(only!) : (await this.search.choose(Infinity)).strategy;
      return { ...(await this.#compile(strategy)), choice: undefined };
    }
    const { capacityBytes = Infinity, isEstimate = false } = this.#target;
    const refuse = async (smallest: { peakBytes: number; plan: { baseBytes: number } }, isEstimated: boolean) => {
      const sizes = { budgetBytes, smallestBytes: smallest.peakBytes, baseBytes: smallest.plan.baseBytes };
      const enough = (await this.fewestRanks(budgetBytes)) ?? 0;
      const fewestRanks = enough > (this.#request.ranks?.worldSize ?? 1) ? enough : undefined;
      return new ConfigurationError(
        [describeRefusal({ ...sizes, capacityBytes, isEstimate: isEstimated, obstacle: this.obstacle, fewestRanks })],
        'memoryBudget',
      );
    };
    const first = await this.search.choose(budgetBytes);
    // Autotuning a step that exceeds the whole GPU could itself run out of memory.
    if (first.peakBytes > Math.max(budgetBytes, capacityBytes))
      throw await refuse(
        this.#size((await this.#order(first.strategy)) as Ordered, estimatedBytes(this.#target)),
        true,
      );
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
    if (!fits) throw await refuse(result, isEstimate);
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

  /**
   * About the smallest world size at which a plan meets the budget, with the same batch per rank and whole pods.
   * Undefined if there is none.
   */
  async fewestRanks(budgetBytes: number): Promise<number | undefined> {
    const { sharding = 'Auto', ranks = { worldSize: 1 } } = this.#request;
    if (this.#target.compiler === undefined || sharding === 'None') return undefined;
    const { ranksPerPod = 1 } = ranks;
    const smallest = (await this.search.smallest()).strategy;
    const kind = sharding === 'Auto' ? 'Full' : sharding;
    const changes = smallest.sharding === kind ? {} : { regathered: 1, forwardSegments: maxForwardSegments };
    const peakAt = async (worldSize: number) => {
      const request = {
        ...this.#request,
        singleRank: worldSize === 1,
        ranks: { ...ranks, worldSize, ranksPerPod: Math.min(worldSize, ranksPerPod) },
      };
      const strategy =
        worldSize === 1 ? { ...smallest, sharding: 'None' as const } : { ...smallest, ...changes, sharding: kind };
      return this.#size((await this.#order(strategy, request))!, estimatedBytes(this.#target), request).peakBytes;
    };
    return await smallestWorldSize(peakAt, { ranksPerPod, budgetBytes });
  }

  async #estimate(strategy: Strategy): Promise<Estimate | undefined> {
    const ordered = await this.#order(strategy);
    if (ordered === undefined) return undefined;
    const sized = this.#size(ordered, estimatedBytes(this.#target));
    const { time, recomputedFraction } = ordered.step.timing();
    const { peakBytes, device } = sized;
    const { singleRank, ranks: { worldSize = 1, ranksPerPod: ranksPerHost = 1 } = {} } = this.#request;
    if (this.#target.compiler === undefined || singleRank || worldSize === 1)
      return { peakBytes, time: time * strategy.microBatches, recomputedFraction };
    const update = this.#update(ordered.step, sized);
    const { bitsPerSecond } = this.#request;
    const seconds = assumedUpdateSeconds(
      update,
      { worldSize, ranksPerHost },
      device,
      bitsPerSecond ?? defaultBitsPerSecond,
    );
    const computeSeconds = computeSecondsOf(update.operations);
    // The link may be much faster than the default, so recomputation is not free while the job would wait for it.
    const forwardSeconds = computeSecondsOf(update.operations.filter(({ kind }) => kind === 'forward'));
    const hiddenSeconds = bitsPerSecond ? 0 : Math.min(recomputedFraction * forwardSeconds, seconds - computeSeconds);
    // Of two plans whose computation the network hides, the one that computes less is better.
    return { peakBytes, time: seconds + hiddenSeconds + computeSeconds / 100, recomputedFraction };
  }

  /** Models an update without compiling it. */
  async model(strategy: Strategy): Promise<ModelledUpdate> {
    const ordered = (await this.#order(strategy))!;
    return this.#update(ordered.step, this.#size(ordered, estimatedBytes(this.#target)));
  }

  /** The plan that `Auto` might prefer to `chosen` at another bandwidth. Undefined if there is none. */
  async rivalOf(chosen: Strategy): Promise<ModelledUpdate | undefined> {
    const { budgetBytes = Infinity, ranks: { worldSize = 1, ranksPerPod = 1 } = {} } = this.#request;
    const rival = worldSize > ranksPerPod ? await this.search.rivalOf(chosen, budgetBytes) : undefined;
    return rival && (await this.model(rival.strategy));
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
    const sized = this.#size(ordered, this.#target.bytesOf);
    return {
      ...sized,
      update: this.#update(step, sized),
      graph,
      strategy,
      sharding: step.sharding,
      gathers: step.gathers,
      notes,
    };
  }

  #update(step: OrderedStep, { plan, device }: { plan: Plan; device: 'cpu' | 'gpu' }): ModelledUpdate {
    const { graph, buckets, secondsOf, sharding } = step;
    const { gradientAccumulationSteps = 1, clip = {} } = this.traces.optimizer;
    const isDrained = Boolean(this.#request.maxSkippedSteps);
    const planned = { graph, plan, buckets, gradientAccumulationSteps, isDrained };
    return {
      sharding: sharding.kind,
      buckets,
      awaitsAll: 'globalNorm' in clip || sharding.kind !== 'None' || isDrained,
      operations: updateOperations(planned, secondsOf, device),
    };
  }

  async #order(strategy: Strategy, request = this.#request): Promise<Ordered | undefined> {
    const graph = await this.#graph(strategy.microBatches, strategy.lossChunks, strategy.sharding === 'None');
    if (graph === undefined) return undefined;
    request.onEstimate?.();
    const [{ optimizer }, { compiler }, options] = [this.traces, this.#target, { ...request, ...strategy }];
    const step = compiler
      ? segmentedStep(graph, optimizer, options, compiler.settings)
      : eagerStep(graph, optimizer, options);
    // Validation has no micro-batches, so it needs more chunks for the same size.
    return {
      step,
      evaluation: this.#evaluation(Math.min(maxParts, strategy.lossChunks * strategy.microBatches), step),
    };
  }

  #size({ step, evaluation: ordered }: Ordered, bytesOf: PlanTarget['bytesOf'], request = this.#request) {
    const { maxSkippedSteps } = request;
    const [{ buckets }, { countGraph, isSingleMean }] = [step, this.traces.training];
    const { plan, globalNormBytes } = step.plan(bytesOf);
    const evaluation = ordered?.plan(step.graph, bytesOf);
    const counts = countGraph && planCounts(countGraph, buckets, isSingleMean);
    const skipVote = maxSkippedSteps ? planSkipVote(allBuckets({ buckets, counts })) : undefined;
    const device = this.#target.compiler?.settings.device ?? 'cpu';
    const bytes = peakBytes({ plan, device, validation: evaluation && { evaluation } });
    return { plan, globalNormBytes, evaluation, buckets, counts, skipVote, device, peakBytes: bytes };
  }

  /** Without `hasAccumulators`, the step accumulates its gradients in their shards. */
  async #graph(microBatches: number, lossChunks: number, hasAccumulators: boolean): Promise<Graph | undefined> {
    const accumulates = hasAccumulators && microBatches * (this.traces.optimizer.gradientAccumulationSteps ?? 1) > 1;
    const key = `${microBatches} ${lossChunks} ${accumulates}`;
    if (this.#graphs.has(key)) return this.#graphs.get(key);
    const isTraced = lossChunks === 1 && !accumulates;
    const base = await (isTraced
      ? this.#microBatchGraph(microBatches)
      : this.#graph(microBatches, 1, lossChunks > 1 && accumulates));
    const graph =
      base && chunkLoss(lossChunks === 1 && accumulates ? withGradientAccumulation(base) : base, lossChunks);
    this.#graphs.set(key, graph);
    return graph;
  }

  async #microBatchGraph(microBatches: number): Promise<Graph | undefined> {
    const { training } = this.traces;
    if (microBatches === 1) return training.graph;
    const resized = withBatchSize(this.#request, this.#request.batchSize / microBatches);
    const micro = await captureTraining(resized).catch(ignoreFixedBatchSize);
    return micro && scalesWithBatch(training.graph, micro.graph, microBatches)
      ? withMicroBatchAccumulation(micro.graph, microBatches)
      : undefined;
  }

  #evaluation(lossChunks: number, { gathers }: OrderedStep): OrderedEvaluation | undefined {
    const { evaluation } = this.traces;
    if (evaluation === undefined) return undefined;
    if (gathers !== undefined) return orderEvaluation(evaluation, this.#target, lossChunks, gathers);
    if (!this.#evaluations.has(lossChunks))
      this.#evaluations.set(lossChunks, orderEvaluation(evaluation, this.#target, lossChunks, undefined));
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

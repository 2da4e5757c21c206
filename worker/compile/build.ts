import type { Convolutions } from '../checkpoint/convolutions.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import { receiveBuffers } from '../communication/device/plan.ts';
import { type BucketSizes, planBuckets } from '../communication/schedule/buckets.ts';
import type { AllReducePlan, Bucket } from '../communication/types.ts';
import { ProgramData } from '../data/program-data.ts';
import type { DataSource } from '../data/source.ts';
import type { Engine } from '../engine/engine.ts';
import { slotNamesOf } from '../engine/updates.ts';
import { accumulating } from '../graph/accumulate.ts';
import { captureTraining } from '../graph/capture.ts';
import type { Graph, Node, Value } from '../graph/graph.ts';
import type { Objective } from '../graph/loss/objective.ts';
import type { CaptureRequest } from '../graph/model.ts';
import type { SavedModel } from '../graph/saved-model.ts';
import { stockPeakBytes } from '../graph/stock/stock.ts';
import { layersOf } from '../graph/work.ts';
import { onePass } from '../memory/actions.ts';
import { type Plan, planStep } from '../memory/plan.ts';
import type { OptimizerOptions, TrainingProgram } from '../program/define.ts';
import { ofProgram } from '../program/program-error.ts';
import { checkEpochs } from '../validation/due.ts';
import { type Monitor, monitorOf } from '../validation/monitor.ts';
import { chooseLayout, type LaidOut } from './choose-layout.ts';
import { initialState } from './initial-state.ts';
import { checkOptimizer } from './optimizer/check-optimizer.ts';
import { optimizerCosts } from './optimizer/optimizer-costs.ts';
import { checkExceptions, passesOf } from './optimizer/optimizer-steps.ts';
import { type EvaluationPlan, planEvaluation } from './plan-evaluation.ts';
import { planHash } from './plan-hash.ts';
import type { Built, Planned } from './summary.ts';

export interface BuildRequest {
  program: TrainingProgram;
  /** As the program's schema returned them. */
  parameters: unknown;
  /** Samples of one rank's step. */
  batchSize: number;
  seed: number;
  recycling: boolean;
  engine: Engine;
  /** How this training computed convolutions before its restart, or how rank 0 does. */
  convolutions?: Convolutions | undefined;
  /** This rank is the only one: nothing is exchanged, see planStep. */
  alone?: boolean;
  /** Absent: the program's is read by this thread. */
  data?: DataSource;
  /** The rank whose data is opened; 0 by default. */
  rank?: number;
  /** Decides the size of the receive buffers on a GPU. Absent for a single rank, which needs none. */
  ranks?: Pick<AllReducePlan, 'worldSize' | 'order'>;
  /** Absent: the usual ones. */
  bucketSizes?: BucketSizes;
}

/** A program made ready for training. */
export interface Training extends LaidOut {
  request: BuildRequest;
  optimizer: OptimizerOptions;
  /** What the settings of the optimizer cost, in sentences for people. */
  optimizerCosts: readonly string[];
  data: DataSource;
  buckets: readonly Bucket[];
  plan: Plan;
  initial: TrainingState;
  model: SavedModel;
  objective: Objective;
  /** Where the program has validation samples. */
  validation?: { measuring: EvaluationPlan; monitor: Monitor };
}

/** program → graph → plan. Throws everything that is wrong with the program and can be known before the first step. */
export async function buildTraining(request: BuildRequest): Promise<Training> {
  const { engine, program, parameters, batchSize, seed, rank = 0, ranks } = request;
  const worldSize = ranks?.worldSize ?? 1;
  const place = { parameters, rank, worldSize, batchSize, seed, startStep: 0 };
  const data = request.data ?? (await ProgramData.open(program, place));
  checkEpochs(program.validation ?? {}, data.samples);
  const asked = { ...request, example: data.example };
  return {
    request,
    data,
    ...(await planTraining(
      asked,
      (graph) => nodeBytes(engine, graph),
      engine.exchange !== undefined,
      layoutFor(engine, request.convolutions),
    )),
  };
}

type ChooseLayout = (graph: Graph, planOf: (graph: Graph) => Plan) => LaidOut;

/** Returns the function that chooses the layout of a graph for the convolutions of `engine`. */
export function layoutFor(engine: Engine, before?: Convolutions): ChooseLayout {
  return (graph, planOf) => chooseLayout(engine, graph, planOf, before);
}

/**
 * The same without an engine, for predictions.
 * @param bytesOf returns the bytes that a node of a graph takes while it runs
 * @param choose absent: the graph keeps the layout in which it was captured
 */
export async function planTraining(
  request: Omit<BuildRequest, 'engine'> & Pick<CaptureRequest<unknown>, 'example'>,
  bytesOf: (graph: Graph) => (node: Node) => number,
  isOnGpu: boolean,
  choose: ChooseLayout = (graph) => ({ graph }),
): Promise<Omit<Training, 'request' | 'data'>> {
  const { program, parameters, recycling, alone = false, ranks = { worldSize: 1, order: 'Priority' } } = request;
  const optimizer = checkOptimizer(ofProgram('optimizer', () => program.optimizer(parameters)));
  const { graph: captured, initial, described, objective } = await captureTraining(request);
  const sizes = captured.variables.map(({ index, layer }) => ({ index, layer, elements: initial[index]?.length ?? 0 }));
  const buckets = alone ? [] : planBuckets(sizes, request.bucketSizes);
  checkExceptions(optimizer, captured);
  const optimizerSlots = slotNamesOf(optimizer).length;
  const received = receiveBuffers(buckets, ranks.worldSize, ranks.order);
  const gpu = isOnGpu ? { receiveBytes: 4 * (received.urgent + received.bulk) } : undefined;
  const planOf = (graph: Graph, passes = passesOf(optimizer)) =>
    planStep({
      graph,
      nodeBytes: bytesOf(graph),
      constraintBytes: constraintBytes(graph, bytesOf, recycling),
      buckets,
      optimizerSlots,
      passes,
      alone,
      gpu,
      recycling,
    });
  const wholeOf = (graph: Graph) => ((optimizer.gradientAccumulationSteps ?? 1) > 1 ? accumulating(graph) : graph);
  const laid = choose(captured, (graph) => planOf(wholeOf(graph)));
  const graph = wholeOf(laid.graph);
  const plan = planOf(graph);
  const waits = passesOf(optimizer).all.length > 0;
  const moreBytes = waits ? plan.peak.bytes - planOf(graph, onePass).peak.bytes : 0;
  const { validation } = program;
  const measuring = validation && (await planEvaluation(request, laid, bytesOf));
  return {
    optimizer,
    optimizerCosts: optimizerCosts({ optimizer, graph, buckets, moreBytes }),
    ...laid,
    graph,
    plan,
    buckets,
    initial: { ...initialState(captured, initial, optimizer), frozen: described.frozen },
    model: described.model,
    objective,
    ...(measuring && { validation: { measuring, monitor: monitorOf(validation, measuring.names) } }),
  };
}

/** Most bytes alive on this rank, in a training step or while it measures validation samples. */
export function peakBytes({ plan, validation }: Pick<Training, 'plan' | 'validation'>): number {
  return Math.max(plan.peak.bytes, plan.baseBytes + (validation?.measuring.moreBytes ?? 0));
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

/** Most bytes that `engine` takes while it runs a node of `graph`. */
export function nodeBytes(engine: Engine, graph: Graph): (node: Node) => number {
  const valueOf = (id: number) => graph.values[id] as Value;
  return (node) => engine.runBytes(node, valueOf);
}

/** Bytes of the results of a node, without the temporaries of any engine. */
export function outputBytes(graph: Graph): (node: Node) => number {
  return ({ outputs }) => outputs.reduce((sum, id) => sum + (graph.values[id] as Value).bytes, 0);
}

/** What the main thread and the other ranks are told. */
export async function describeTraining(training: Training): Promise<Built> {
  const { request, graph, buckets, initial, optimizer } = training;
  return {
    kind: 'built',
    buckets,
    initial,
    ...describePlan(training),
    stockPeakBytes: await stockPeakBytes({ ...request, example: training.data.example }),
    engine: request.engine.name,
    layers: graph.layerCount,
    parameters: parameterCount(graph),
    datasetSize: training.data.samples,
    ...((optimizer.gradientAccumulationSteps ?? 1) === 1 && { work: layersOf(graph, 1) }),
  };
}

export function describePlan(training: Training): Planned {
  const { optimizer, optimizerCosts, graph, plan, layout } = training;
  return {
    planHash: planHash(graph, plan, optimizer),
    predictedPeakBytes: peakBytes(training),
    choices: [...(layout?.reasons ?? []), ...optimizerCosts],
  };
}

export function parameterCount(graph: Graph): number {
  return graph.variables.reduce((sum, { value }) => sum + (graph.values[value]?.bytes ?? 0) / 4, 0);
}

/** The plan of a constraint. It assigns the variable, and exchanges nothing. */
export function planConstraint(graph: Graph, bytesOf: Parameters<typeof planStep>[0]['nodeBytes'], recycling: boolean) {
  return planStep({ graph, nodeBytes: bytesOf, buckets: [], optimizerSlots: 0, alone: true, recycling });
}

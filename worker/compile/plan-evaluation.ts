import type { Compiler } from '../engine/engine.ts';
import { usesExpertKernels } from '../engine/grouped-blocks.ts';
import { captureEvaluation, type EvaluationGraph } from '../graph/capture.ts';
import type { Graph, ValueId } from '../graph/graph.ts';
import type { CaptureRequest } from '../graph/model.ts';
import type { Schedule } from '../memory/event.ts';
import { planMemory, stepActions } from '../memory/plan.ts';
import { withOnly } from './budget/techniques.ts';
import type { PlanTarget } from './plan-target.ts';
import { chunkLoss } from './rewrites/chunk-loss.ts';
import type { WeightGathers } from './segments/all-gathers.ts';
import { defaultForwardSegments, type OutlineOptions } from './segments/outline.ts';
import { type SegmentedInference, segmentInference } from './segments/segments.ts';
import { plainStrategy, type Strategy } from './strategy.ts';

export interface EvaluationPlan extends EvaluationGraph {
  /** The traced graph, with one node per kernel. In contrast, `graph` may have one node per compiled segment. */
  captured: Graph;
  schedule: Schedule;
  /** The schedule for a rank without a batch. It has only the all-gathers, because peers need the rank's shards. */
  idle: Schedule | undefined;
  /** Maps the ids of frozen weights, shards and buffers in this graph to their ids in the training graph. */
  shared: ReadonlyMap<ValueId, ValueId>;
  /** The peak memory that validation needs in addition to the tensors that training keeps allocated. */
  extraBytes: number;
  batchSize: number;
}

export interface OrderedEvaluation {
  graph: Graph;
  /** Plans the memory of validation, which shares the variables and frozen weights of the `trained` graph. */
  plan: (trained: Graph, bytesOf: PlanTarget['bytesOf']) => EvaluationPlan;
}

export async function traceEvaluation(
  request: CaptureRequest<unknown>,
  trained: Graph,
  { compiler }: PlanTarget,
): Promise<EvaluationGraph> {
  const options = { fusedAttention: compiler !== undefined, largeWeights: 'deferred' } as const;
  const { graph, metrics } = await captureEvaluation({ ...request, ...options, variables: trained.variables });
  return { graph: withRepeatsOf(trained, graph), metrics };
}

/** Copies `repeats`, which marks identical layers, from the training graph to another graph of the same model. */
export function withRepeatsOf({ repeats, layerCount }: Graph, graph: Graph): Graph {
  return repeats && graph.layerCount === layerCount ? { ...graph, repeats } : graph;
}

/** Orders the nodes of the validation graph. The loss is not chunked if a metric needs all logits at once. */
export function orderEvaluation(
  { graph: captured, metrics }: EvaluationGraph,
  { compiler }: PlanTarget,
  strategy: Strategy,
  gathers: WeightGathers | undefined,
): OrderedEvaluation {
  const chunked = chunkLoss(captured, strategy.lossChunks) ?? captured;
  const { graph, actions, idle, borrowed }: SegmentedInference = compiler
    ? segmentInference(chunked, outlineOptions(chunked, strategy, compiler), gathers)
    : { graph: chunked, actions: stepActions(chunked, [], { singleRank: false }) };
  const plan: OrderedEvaluation['plan'] = (trained, bytesOf) => {
    const request = { graph, nodeBytes: bytesOf(graph), optimizerSlots: 0, recycling: true };
    const { steady, peak } = planMemory({ actions }, request);
    const shared = sharedConstants(graph, trained);
    const resident = [...graph.variables.map(({ value }) => value), ...shared.keys()];
    const residentBytes = resident.reduce((sum, value) => sum + (graph.values[value]?.bytes ?? 0), 0);
    return {
      graph,
      captured,
      metrics,
      schedule: steady,
      idle: idle && planMemory({ actions: idle }, request).steady,
      shared: new Map([...shared, ...(borrowed ?? [])]),
      extraBytes: peak.bytes - residentBytes,
      batchSize: captured.values[captured.feeds[0]!.value]!.shape[0]!,
    };
  };
  return { graph, plan };
}

function outlineOptions(
  graph: Graph,
  ofTraining: Strategy,
  { settings, computeCapability }: Pick<Compiler, 'settings' | 'computeCapability'>,
): OutlineOptions {
  const { device, precision, deterministic } = settings;
  const forwardSegments = defaultForwardSegments(graph, device, false);
  const strategy = withOnly('appliesToEvaluation', ofTraining, { ...plainStrategy, forwardSegments });
  const expertKernels = usesExpertKernels(settings);
  return { device, precision, computeCapability, deterministic, expertKernels, recycling: true, strategy };
}

function sharedConstants(graph: Graph, trained: Graph): Map<ValueId, ValueId> {
  const values = new Map(trained.constants.map(({ weight, value }) => [weight, value]));
  return new Map(
    graph.constants.flatMap((constant) => {
      const same = constant.weight === undefined ? undefined : values.get(constant.weight);
      return same === undefined ? [] : [[constant.value, same] as const];
    }),
  );
}

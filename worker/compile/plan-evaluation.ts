import { captureEvaluation, type EvaluationGraph } from '../graph/capture.ts';
import type { Constant, Graph, ValueId } from '../graph/graph.ts';
import type { CaptureRequest } from '../graph/model.ts';
import { stepActions } from '../memory/actions.ts';
import type { Schedule } from '../memory/event.ts';
import { planMemory } from '../memory/plan.ts';
import type { PlanTarget } from './plan-target.ts';
import { segmentInference } from './segments/segments.ts';

/** The plan for evaluating one validation batch. */
export interface EvaluationPlan extends EvaluationGraph {
  /** The graph of single kernels. It differs from `graph` if that is segmented. */
  captured: Graph;
  schedule: Schedule;
  /** Maps frozen weights in this graph to the same constants in the training graph. */
  shared: ReadonlyMap<ValueId, ValueId>;
  /** Peak bytes on top of the memory that training keeps resident. */
  extraBytes: number;
}

/**
 * Orders validation, which shares the variables and frozen weights of the `trained` graph. Call `plan` once the
 * segments of `graph`, if any, are compiled.
 */
export async function orderEvaluation(
  request: CaptureRequest<unknown>,
  trained: Graph,
  { bytesOf, compiler }: PlanTarget,
): Promise<{ graph: Graph; plan: () => EvaluationPlan }> {
  const fusedAttention = compiler !== undefined;
  const { graph: captured, metrics } = await captureEvaluation({
    ...request,
    fusedAttention,
    largeWeights: 'deferred',
    variables: trained.variables,
  });
  const { graph, actions } = compiler
    ? segmentInference(captured, { precision: compiler.settings.precision, recycling: true })
    : { graph: captured, actions: stepActions(captured, [], { singleRank: false }) };
  const plan = () => {
    const { steady, peak } = planMemory(
      { actions },
      { graph, nodeBytes: bytesOf(graph), optimizerSlots: 0, recycling: true },
    );
    const shared = sharedConstants(graph, trained);
    const resident = [...graph.variables.map(({ value }) => value), ...shared.keys()];
    const residentBytes = resident.reduce((sum, value) => sum + (graph.values[value]?.bytes ?? 0), 0);
    return { graph, captured, metrics, schedule: steady, shared, extraBytes: peak.bytes - residentBytes };
  };
  return { graph, plan };
}

function sharedConstants(graph: Graph, trained: Graph): Map<ValueId, ValueId> {
  const isSame = (a: Constant, b: Constant) => a.weight !== undefined && a.weight === b.weight;
  return new Map(
    graph.constants.flatMap((constant) => {
      const same = trained.constants.find((other) => isSame(constant, other));
      return same === undefined ? [] : [[constant.value, same.value] as const];
    }),
  );
}

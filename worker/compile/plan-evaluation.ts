import { captureEvaluation, type EvaluationGraph } from '../graph/capture.ts';
import type { Constant, Graph, Node, ValueId } from '../graph/graph.ts';
import type { CaptureRequest } from '../graph/model.ts';
import type { Schedule } from '../memory/event.ts';
import { planStep } from '../memory/plan.ts';

/** The plan for evaluating one validation batch. */
export interface EvaluationPlan extends EvaluationGraph {
  schedule: Schedule;
  /** Maps frozen weights in this graph to the same constants in the training graph. */
  shared: ReadonlyMap<ValueId, ValueId>;
  /** Peak bytes on top of the memory that training keeps resident. */
  extraBytes: number;
}

/** Plans validation, which shares the variables and frozen weights of the `trained` graph. */
export async function planEvaluation(
  request: CaptureRequest<unknown>,
  trained: Graph,
  bytesOf: (graph: Graph) => (node: Node) => number,
): Promise<EvaluationPlan> {
  const { graph, metrics } = await captureEvaluation({ ...request, variables: trained.variables });
  const plan = planStep({ graph, nodeBytes: bytesOf(graph), buckets: [], optimizerSlots: 0, recycling: true });
  const shared = sharedConstants(graph, trained);
  const resident = [...graph.variables.map(({ value }) => value), ...shared.keys()];
  const residentBytes = resident.reduce((sum, value) => sum + (graph.values[value]?.bytes ?? 0), 0);
  return { graph, metrics, schedule: plan.steady, shared, extraBytes: plan.peak.bytes - residentBytes };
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

import type { Algorithm, ConvolutionChoices } from '../engine/convolutions.ts';
import { captureEvaluation, type EvaluationGraph } from '../graph/capture.ts';
import type { Constant, Graph, Node, Value, ValueId } from '../graph/graph.ts';
import { layOut } from '../graph/layout/layout.ts';
import type { CaptureRequest } from '../graph/model.ts';
import type { Schedule } from '../memory/event.ts';
import { planStep } from '../memory/plan.ts';
import type { LaidOut } from './choose-layout.ts';

/** The plan for evaluating one validation batch. */
export interface EvaluationPlan extends EvaluationGraph {
  schedule: Schedule;
  /** Maps frozen weights in this graph to the same constants in the training graph. */
  shared: ReadonlyMap<ValueId, ValueId>;
  /** Peak bytes on top of the memory that training keeps resident. */
  extraBytes: number;
}

/**
 * Plans validation, with the same weight layouts and convolution algorithms as the training step.
 * @param algorithms used for convolutions that do not occur in the training step
 */
export async function planEvaluation(
  request: CaptureRequest<unknown>,
  { graph: trained, layout }: LaidOut,
  bytesOf: (graph: Graph) => (node: Node) => number,
  algorithms?: ConvolutionChoices['algorithms'],
): Promise<EvaluationPlan> {
  const { graph: captured, metrics } = await captureEvaluation({ ...request, variables: trained.variables });
  const graph =
    layout === undefined
      ? captured
      : withAlgorithms(
          layOut(captured, layout.images, ({ stored }) => stored ?? 'plain'),
          trained,
          (node, shapes) => fastestWithin(algorithms?.(node, shapes) ?? [], layout.workspaceBytes),
        );
  const plan = planStep({ graph, nodeBytes: bytesOf(graph), buckets: [], optimizerSlots: 0, recycling: true });
  const shared = sharedConstants(graph, trained);
  const resident = [...graph.variables.map(({ value }) => value), ...shared.keys()];
  const residentBytes = resident.reduce((sum, value) => sum + (graph.values[value]?.bytes ?? 0), 0);
  return { graph, metrics, schedule: plan.steady, shared, extraBytes: plan.peak.bytes - residentBytes };
}

type Chosen = Readonly<Record<string, unknown>>;

/** Assigns each convolution its algorithm from the training step, falling back to `choose`. */
function withAlgorithms(
  graph: Graph,
  trained: Graph,
  choose: (node: Node, shapes: (id: ValueId) => Value) => Chosen,
): Graph {
  const keyOf = (of: Graph, { inputs, attrs }: Node) => {
    const shapes = [inputs['x'], inputs['filter']].map((id) => of.values[id as ValueId]?.shape);
    return JSON.stringify([shapes, attrs['strides'], attrs['pad'], attrs['dilations'], attrs['filterFormat']]);
  };
  const isForward = ({ attrs, role }: Node) => attrs['filterFormat'] !== undefined && role === 'forward';
  const known = new Map<string, Chosen>(
    trained.nodes.filter(isForward).map((node) => {
      const { algorithm, workspaceBytes } = node.attrs;
      return [keyOf(trained, node), algorithm === undefined ? {} : { algorithm, workspaceBytes }];
    }),
  );
  const chosen = (node: Node) =>
    isForward(node) ? (known.get(keyOf(graph, node)) ?? choose(node, (id) => graph.values[id] as Value)) : {};
  return { ...graph, nodes: graph.nodes.map((node) => ({ ...node, attrs: { ...node.attrs, ...chosen(node) } })) };
}

/** The fastest algorithm within `maxBytes`, or else the one with the smallest workspace. Expects fastest first. */
function fastestWithin(algorithms: readonly Algorithm[], maxBytes: number): Chosen {
  const fits = algorithms.find((each) => each.workspaceBytes <= maxBytes);
  const chosen = fits ?? algorithms.toSorted((a, b) => a.workspaceBytes - b.workspaceBytes)[0];
  return chosen === undefined ? {} : { algorithm: chosen.number, workspaceBytes: chosen.workspaceBytes };
}

function sharedConstants(graph: Graph, trained: Graph): Map<ValueId, ValueId> {
  const isSame = (a: Constant, b: Constant) => a.weight !== undefined && a.weight === b.weight && a.stored === b.stored;
  return new Map(
    graph.constants.flatMap((constant) => {
      const same = trained.constants.find((other) => isSame(constant, other));
      return same === undefined ? [] : [[constant.value, same.value] as const];
    }),
  );
}

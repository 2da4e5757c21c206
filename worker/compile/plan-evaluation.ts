import type { Algorithm, ConvolutionChoices } from '../engine/convolutions.ts';
import { captureEvaluation, type Measuring } from '../graph/capture.ts';
import type { Constant, Graph, Node, Value, ValueId } from '../graph/graph.ts';
import { layOut } from '../graph/layout/layout.ts';
import type { CaptureRequest } from '../graph/model.ts';
import type { Schedule } from '../memory/event.ts';
import { planStep } from '../memory/plan.ts';
import type { LaidOut } from './choose-layout.ts';

/** The plan by which a batch of validation samples is measured. */
export interface EvaluationPlan extends Measuring {
  stream: Schedule;
  /** Weights that are not trained are constants in both graphs. Maps those of this graph to those of a training step. */
  shared: ReadonlyMap<ValueId, ValueId>;
  /** Bytes at the peak, beyond what the training holds all the time. */
  moreBytes: number;
}

/**
 * Plans how validation samples are measured. Weights have the layout, and convolutions the algorithms, that they have in a training step.
 * @param algorithms for convolutions that a training step does not have
 */
export async function planEvaluation(
  request: CaptureRequest<unknown>,
  { graph: trained, layout }: LaidOut,
  bytesOf: (graph: Graph) => (node: Node) => number,
  algorithms?: ConvolutionChoices['algorithms'],
): Promise<EvaluationPlan> {
  const { graph: captured, names } = await captureEvaluation({ ...request, variables: trained.variables });
  const graph =
    layout === undefined
      ? captured
      : withAlgorithms(
          layOut(captured, layout.images, ({ stored }) => stored ?? 'plain'),
          trained,
          (node, shapes) => quickest(algorithms?.(node, shapes) ?? [], layout.workspaceBytes),
        );
  const plan = planStep({ graph, nodeBytes: bytesOf(graph), buckets: [], optimizerSlots: 0, recycling: true });
  const shared = sharedConstants(graph, trained);
  const held = [...graph.variables.map(({ value }) => value), ...shared.keys()];
  const heldBytes = held.reduce((sum, value) => sum + (graph.values[value]?.bytes ?? 0), 0);
  return { graph, names, stream: plan.steady, shared, moreBytes: plan.peak.bytes - heldBytes };
}

type Chosen = Readonly<Record<string, unknown>>;

/** Gives each convolution the algorithm that it has in a training step, or the one that `choose` returns. */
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

/** The fastest algorithm whose workspace is small enough, or the one with the smallest. `algorithms` are in order of time. */
function quickest(algorithms: readonly Algorithm[], maxBytes: number): Chosen {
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

import { mapInputs } from '../../engine/kernel-call.ts';
import { type Graph, inputsOf, type Node, type ValueId } from '../../graph/graph.ts';
import { GraphEditor } from './graph-editor.ts';

/**
 * Shortens a model's graph by keeping only the first `count` repetitions of its repeated layers. The result is used for
 * estimates, and never runs.
 * @returns undefined if the repetitions are not all connected in the same way
 */
export function foldRepeats(graph: Graph, count: number): Graph | undefined {
  const repeats = graph.repeats!;
  const { firstLayer, period } = repeats;
  const gapStart = firstLayer + count * period;
  const gapLayers = (repeats.count - count) * period;
  const isRemoved = ({ layer }: { layer: number }) => layer >= gapStart && layer < gapStart + gapLayers;
  const renumber = (layer: number) => (layer < gapStart ? layer : layer - gapLayers);
  const nodesOf = Map.groupBy(graph.nodes, ({ layer }) => layer);
  const variablesOf = Map.groupBy(graph.variables, ({ layer }) => layer);
  const valuesOf = (layer: number) => [
    ...(variablesOf.get(layer) ?? []).map(({ value }) => value),
    ...(nodesOf.get(layer) ?? []).flatMap(({ outputs }) => outputs),
  ];

  // Maps each value of a removed layer to the corresponding value in the last kept repetition.
  const keptValues = new Map<ValueId, ValueId>();
  // Maps each node of the last repetition that is kept to its twin. The twin is the corresponding node in the last
  // repetition of the original graph. If a kept node reads the output of a removed layer, the node uses its twin's
  // input instead. `keptValues` then translates that input to a value that is kept.
  const nodesInLastPeriod = new Map<Node, Node | undefined>();
  for (let layer = gapStart - period; layer < gapStart; layer++) {
    const kept = valuesOf(layer);
    for (let copy = layer + period; copy <= layer + gapLayers; copy += period) {
      const removed = valuesOf(copy);
      if (removed.length !== kept.length) return undefined;
      removed.forEach((id, at) => keptValues.set(id, kept[at]!));
    }
    nodesOf.get(layer)?.forEach((node, at) => nodesInLastPeriod.set(node, nodesOf.get(layer + gapLayers)?.[at]));
  }
  const keptValueOf = (id: ValueId) => keptValues.get(id) ?? id;
  const rewire = (node: Node) => {
    const inputsInLastPeriod = inputsOf(nodesInLastPeriod.get(node) ?? node);
    const ids = inputsOf(node).map((id, at) => (keptValues.has(id) ? keptValueOf(inputsInLastPeriod[at]!) : id));
    return mapInputs(node, () => ids.shift()!);
  };

  const editor = new GraphEditor(graph);
  const nodes = graph.nodes.filter((node) => !isRemoved(node));
  const pending = new Set(nodes.flatMap(({ outputs }) => outputs));
  for (const node of nodes) {
    const rewired = { ...node, inputs: rewire(node), layer: renumber(node.layer) };
    if (inputsOf(rewired).some((id) => pending.has(id))) return undefined;
    for (const id of node.outputs) pending.delete(id);
    editor.append(rewired);
  }
  const variables = graph.variables.filter((variable) => !isRemoved(variable));
  if (variables.some(({ localGradient }) => keptValues.has(localGradient))) return undefined;
  return editor.finish({
    variables: variables.map((variable, index) => ({ ...variable, index, layer: renumber(variable.layer) })),
    ...(graph.loss !== undefined && { loss: keptValueOf(graph.loss) }),
    outputs: graph.outputs.map(keptValueOf),
    layerCount: graph.layerCount - gapLayers,
    repeats: { ...repeats, count },
  });
}

import { mapInputs } from '../engine/kernel-call.ts';
import { type Graph, inputsOf, type Node, type ValueId } from './graph.ts';

/**
 * Dead code elimination. Removes the nodes and values that are not needed for the loss, the outputs or the gradients.
 * The remaining nodes and values are renumbered from 0, in order.
 */
export function prune(graph: Graph): Graph {
  const needed = new Set<ValueId>([
    ...graph.outputs,
    ...(graph.loss === undefined ? [] : [graph.loss]),
    ...graph.variables.flatMap((variable) => [variable.value, variable.localGradient]),
    ...graph.feeds.map((feed) => feed.value),
  ]);
  const kept: Node[] = [];
  for (const node of graph.nodes.toReversed()) {
    if (!node.outputs.some((id) => needed.has(id))) continue;
    kept.push(node);
    for (const id of [...inputsOf(node), ...node.outputs]) needed.add(id);
  }
  for (const value of graph.values) if (needed.has(value.id) && value.aliasOf !== undefined) needed.add(value.aliasOf);

  const numbers = new Map<ValueId, ValueId>();
  for (const value of graph.values) if (needed.has(value.id)) numbers.set(value.id, numbers.size);
  const renumbered = (id: ValueId): ValueId => numbers.get(id) as ValueId;
  const remaining = <T extends { value: ValueId }>(all: readonly T[]) =>
    all.filter(({ value }) => needed.has(value)).map((each) => ({ ...each, value: renumbered(each.value) }));
  return {
    values: graph.values
      .filter(({ id }) => needed.has(id))
      .map((value, id) => ({
        ...value,
        id,
        ...(value.aliasOf !== undefined && { aliasOf: renumbered(value.aliasOf) }),
      })),
    nodes: kept.toReversed().map((node, id) => ({
      ...node,
      id,
      inputs: mapInputs(node, renumbered),
      outputs: node.outputs.map(renumbered),
    })),
    variables: remaining(graph.variables).map((each) => ({ ...each, localGradient: renumbered(each.localGradient) })),
    constants: remaining(graph.constants),
    randomInputs: remaining(graph.randomInputs),
    feeds: remaining(graph.feeds),
    ...(graph.loss !== undefined && { loss: renumbered(graph.loss) }),
    outputs: graph.outputs.map(renumbered),
    layerCount: graph.layerCount,
    ...(graph.repeats && { repeats: graph.repeats }),
  };
}

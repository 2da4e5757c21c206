import { mapInputs } from '../engine/kernel-call.ts';
import { type Graph, inputsOf, type Node, type Value, type ValueId } from './graph.ts';

/**
 * Dead code elimination. Removes the nodes and values that are not needed for the loss, the outputs or the gradients.
 * The remaining nodes and values are renumbered from 0, in order.
 */
export function prune(graph: Graph): Graph {
  // Every rewrite of every candidate plan ends here, so this uses arrays instead of sets and maps.
  const needed = new Uint8Array(graph.values.length);
  const roots = [
    ...graph.outputs,
    ...(graph.loss === undefined ? [] : [graph.loss]),
    ...graph.variables.flatMap((variable) => [variable.value, variable.localGradient]),
    ...graph.feeds.map((feed) => feed.value),
  ];
  const isNeeded = (id: ValueId) => needed[id] === 1;
  for (const id of roots) needed[id] = 1;
  const kept: Node[] = [];
  for (const node of graph.nodes.toReversed()) {
    if (!node.outputs.some(isNeeded)) continue;
    kept.push(node);
    for (const id of inputsOf(node)) needed[id] = 1;
    for (const id of node.outputs) needed[id] = 1;
  }
  for (const { id, aliasOf } of graph.values) if (aliasOf !== undefined && isNeeded(id)) needed[aliasOf] = 1;

  const values = graph.values.filter(({ id }) => isNeeded(id));
  const numbers = new Int32Array(graph.values.length);
  values.forEach(({ id }, number) => (numbers[id] = number));
  const renumbered = (id: ValueId): ValueId => numbers[id]!;
  const hasSameNumbers = values.length === graph.values.length;
  const renumberedValue = (value: Value, id: ValueId): Value =>
    value.aliasOf === undefined ? { ...value, id } : { ...value, id, aliasOf: renumbered(value.aliasOf) };
  const renumberedNode = (node: Node, id: number): Node => {
    if (hasSameNumbers && node.id === id) return node;
    return { ...node, id, inputs: mapInputs(node, renumbered), outputs: node.outputs.map(renumbered) };
  };
  const remaining = <T extends { value: ValueId }>(all: readonly T[]) =>
    all.filter(({ value }) => isNeeded(value)).map((each) => ({ ...each, value: renumbered(each.value) }));
  return {
    values: hasSameNumbers ? values : values.map(renumberedValue),
    nodes: kept.reverse().map(renumberedNode),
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

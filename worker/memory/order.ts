import { type Graph, inputsOf, type Node, type ValueId } from '../graph/graph.ts';

/**
 * Schedules the nodes. The forward pass and input gradients keep their capture order. Each weight gradient runs as soon
 * as its dependencies have run, which is before its layer's input gradient. Its all-reduce can then start early, and
 * activations that only it reads can be freed.
 */
export function orderNodes(graph: Graph): Node[] {
  const producers = new Map(graph.nodes.flatMap((node) => node.outputs.map((id) => [id, node] as const)));
  // Delaying the weight gradient of a loss chunk would keep the chunk's logits alive.
  const captured = graph.nodes.filter(({ role, chunk }) => role !== 'weightGradient' || chunk !== undefined);
  const position = new Map(captured.map((node, at) => [node.id, at]));
  const available = availableAfter(graph, producers, position);
  const ordered: Node[] = [];
  const done = new Set<number>();

  const emit = (node: Node): void => {
    if (done.has(node.id)) return;
    done.add(node.id);
    for (const producer of dependencies(node, producers)) emit(producer);
    ordered.push(node);
  };
  captured.forEach((node, at) => {
    emit(node);
    for (const localGradient of available.get(at) ?? []) emit(localGradient);
  });
  for (const node of graph.nodes) emit(node);
  return ordered;
}

/** Groups weight gradients by the capture-order position of their last dependency. */
function availableAfter(
  graph: Graph,
  producers: ReadonlyMap<ValueId, Node>,
  position: ReadonlyMap<number, number>,
): Map<number, Node[]> {
  const latest = new Map<number, number>();
  for (const node of graph.nodes) {
    const nodePosition = position.get(node.id) ?? -1;
    latest.set(node.id, Math.max(nodePosition, ...dependencies(node, producers).map(({ id }) => latest.get(id) ?? -1)));
  }
  const available = new Map<number, Node[]>();
  for (const { localGradient } of graph.variables) {
    const producer = producers.get(localGradient);
    if (producer === undefined || position.has(producer.id)) continue;
    const at = latest.get(producer.id) ?? -1;
    available.set(
      at,
      [...(available.get(at) ?? []), producer].sort((a, b) => a.id - b.id),
    );
  }
  return available;
}

function dependencies(node: Node, producers: ReadonlyMap<ValueId, Node>): Node[] {
  return inputsOf(node).flatMap((id) => producers.get(id) ?? []);
}

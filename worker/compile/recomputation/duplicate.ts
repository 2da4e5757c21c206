import { mapInputs } from '../../engine/kernel-call.ts';
import { type Graph, inputsOf, isView, type Node, rootOf, type Value, type ValueId } from '../../graph/graph.ts';
import { partition } from '../../graph/partition.ts';
import { eagerCosts } from './costs.ts';
import { selectRecomputed } from './select.ts';

/**
 * Activation checkpointing for eager engines. Inserts a copy of each selected forward node just before the backward
 * pass first needs that node's output. A copy draws the same random numbers as the original node, and does not write to
 * any variable.
 * @param level see {@link selectRecomputed}
 */
export function withRecomputation(graph: Graph, level: number, forwardSegments: number): Graph {
  if (level === 0) return graph;
  const views = graph.nodes.filter((node) => node.role === 'forward' && isView(graph, node));
  const selection = { graph, partition: partition(graph, forwardSegments), costs: eagerCosts(graph) };
  const selected = selectRecomputed({ ...selection, inlined: new Set(views), pinned: new Set() }, level);
  const producers = new Map([...selected].flatMap((node) => node.outputs.map((id) => [id, node] as const)));
  const resampled = new Map(graph.randomInputs.map((input, repeats) => [input.value, { ...input, repeats }]));
  for (const view of views) {
    if (inputsOf(view).some((id) => producers.has(id) || resampled.has(id)))
      producers.set(view.outputs[0] as ValueId, view);
  }

  const values = [...graph.values];
  const randomInputs = [...graph.randomInputs];
  const nodes: Node[] = [];
  const copies = new Map<ValueId, ValueId>();
  const append = (node: Node) => {
    const inputs = node.role === 'forward' ? node.inputs : mapInputs(node, (id) => recompute(id, node));
    const copy = { ...node, inputs, id: nodes.length };
    const output = values[node.outputs[0] as ValueId] as Value;
    if (output.aliasOf !== undefined)
      values[output.id] = { ...output, aliasOf: rootOf({ values }, inputsOf(copy)[0] as ValueId) };
    nodes.push(copy);
  };
  const copyValue = (id: ValueId) => {
    copies.set(id, values.length);
    return values.push({ ...(values[id] as Value), id: values.length }) - 1;
  };
  const recompute = (id: ValueId, { layer }: Node): ValueId => {
    if (!copies.has(id)) {
      const producer = producers.get(id);
      const randomInput = resampled.get(id);
      if (randomInput) randomInputs.push({ ...randomInput, value: copyValue(id) });
      if (producer) append({ ...producer, layer, role: 'inputGradient', outputs: producer.outputs.map(copyValue) });
    }
    return copies.get(id) ?? id;
  };
  graph.nodes.forEach(append);
  return { ...graph, values, nodes, randomInputs };
}

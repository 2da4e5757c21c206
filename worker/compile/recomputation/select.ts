import { type Graph, inputsOf, type Node, type ValueId } from '../../graph/graph.ts';
import type { Partition } from '../../graph/partition.ts';
import type { Costs } from './costs.ts';
import { type Edge, minCut } from './min-cut.ts';

/** For each recomputation level, the extra compute time that is accepted in order to save one byte of memory. */
const prices = [0, 1.5, 3, 5, 8, 16, 48, 4096, 2 ** 18];

/** Recomputes even the attention of a very long sequence, whose time per byte grows with the length. */
export const lastResortLevel = prices.length - 1;
export const maxRecomputationLevel = lastResortLevel - 1;

interface Selection {
  graph: Graph;
  partition: Partition;
  costs: Costs;
  /** Nodes that are recomputed at every level, such as views. */
  inlined: ReadonlySet<Node>;
  pinned: ReadonlySet<ValueId>;
}

/**
 * Selective activation checkpointing: chooses the forward nodes that the backward pass runs again. For each segment of
 * the graph, a minimum cut minimizes recomputation time + price × stored bytes. See He and Yu, 2023, "Transcending
 * Runtime-Memory Tradeoffs in Checkpointing by being Fusion Aware". Identical segments get identical selections.
 * @param level from 0 to {@link lastResortLevel}. A fraction mixes two levels: 2.25 means level 3 for the first
 *   quarter of the segments, whose activations live longest, and level 2 for all later segments.
 */
export function selectRecomputed(selection: Selection, level: number): Set<Node> {
  if (level === 0) return new Set();
  const { segmentOf, middle } = selection.partition;
  const uses = findUses(selection);
  const candidates = selection.graph.nodes.filter(
    (node) =>
      (segmentOf[node.id] as number) < middle &&
      // Never recompute TopK. If two MoE router scores nearly tie, a second run could choose different experts.
      node.kernel !== 'TopK' &&
      !selection.inlined.has(node) &&
      !node.outputs.some((id) => uses.pinned.has(id)),
  );
  const raised = Math.round((level % 1) * middle);
  return new Set(
    [...Map.groupBy(candidates, ({ id }) => segmentOf[id] as number)].flatMap(([segment, nodes]) =>
      cheapestSelection(nodes, uses, selection.costs, prices[Math.floor(level) + Number(segment < raised)] as number),
    ),
  );
}

interface Uses {
  /**
   * Returns the values that a node reads. If a value is produced by a node in `Selection.inlined`, the inputs of that
   * producer are listed instead.
   */
  readsOf: (node: Node) => readonly ValueId[];
  readInBackward: ReadonlySet<ValueId>;
  /** Values that are never recomputed. They include each segment's inputs, so recomputation stays within a segment. */
  pinned: ReadonlySet<ValueId>;
}

function findUses({ graph, partition: { segmentOf }, inlined, pinned: given }: Selection): Uses {
  const sources = new Map<ValueId, readonly ValueId[]>();
  const producedIn = new Map<ValueId, number | undefined>();
  const readsOf = (node: Node) => [...new Set(inputsOf(node).flatMap((id) => sources.get(id) ?? id))];
  const readInBackward = new Set<ValueId>();
  const pinned = new Set(given);
  for (const node of graph.nodes) {
    const reads = readsOf(node);
    if (inlined.has(node)) {
      for (const id of node.outputs) sources.set(id, reads);
    } else if (node.role === 'forward') {
      for (const id of reads) if (producedIn.get(id) !== segmentOf[node.id]) pinned.add(id);
      for (const id of node.outputs) producedIn.set(id, segmentOf[node.id]);
    } else {
      for (const id of reads) readInBackward.add(id);
    }
  }
  return { readsOf, readInBackward, pinned };
}

/** Returns the nodes to recompute, which are those on the source side of the minimum cut. */
function cheapestSelection(nodes: readonly Node[], uses: Uses, { bytesOf, timeOf }: Costs, price: number): Node[] {
  const source = -1;
  const sink = -2;
  const vertexOf = ({ id }: Node) => -3 - id;
  const edges = nodes.flatMap((node): Edge[] => [
    { from: vertexOf(node), to: sink, capacity: Math.ceil(timeOf(node)) },
    ...uses.readsOf(node).map((to) => ({ from: vertexOf(node), to, capacity: Infinity })),
    ...node.outputs.map((from) => ({ from, to: vertexOf(node), capacity: Math.ceil(price * bytesOf(from)) })),
    ...node.outputs.filter((id) => uses.readInBackward.has(id)).map((to) => ({ from: source, to, capacity: Infinity })),
  ]);
  const needed = minCut(edges, source, sink);
  return nodes.filter((node) => needed.has(vertexOf(node)));
}

import { type Graph, inputsOf, type Node, type Repeats, type ValueId } from './graph.ts';

/**
 * A sequence of layers counts as repeated if it occurs at least this many times in a row. The cost of all repetitions
 * is then extrapolated from the cost of a few.
 */
const minCount = 3;

/**
 * A signature for each layer, starting at layer 1. Two layers have the same signature if they run the same kernels on
 * tensors of the same shapes, in the forward and the backward pass.
 */
export function layerSignatures({ nodes, values, layerCount }: Graph): string[] {
  const shapes = values.map(({ shape, dtype }) => `${dtype}[${shape.join()}]`);
  const shapesOf = (ids: readonly ValueId[]) => ids.map((id) => shapes[id]).join('');
  const describe = (node: Node) =>
    `${node.role} ${node.kernel}${JSON.stringify(node.attrs)}(${shapesOf(inputsOf(node))})${shapesOf(node.outputs)}`;
  const byLayer = Map.groupBy(nodes, ({ layer }) => layer);
  return Array.from({ length: layerCount }, (_, at) => (byLayer.get(at + 1) ?? []).map(describe).join('\n'));
}

/**
 * Finds the longest run of layers that repeat with a fixed period, such as the blocks of a transformer. One period may
 * contain different blocks. In Gemma, for example, every sixth block has no sliding window.
 * @param signatures see {@link layerSignatures}
 */
export function longestRun(signatures: readonly string[]): Omit<Repeats, 'blocks'> | undefined {
  const kindOf = new Map(signatures.map((signature, at) => [signature, at]));
  const kinds = signatures.map((signature) => kindOf.get(signature));
  let best: Omit<Repeats, 'blocks'> | undefined;
  let mostCopiedLayers = 0;
  for (let period = 1; minCount * period <= kinds.length; period++) {
    let matches = 0;
    for (let at = period; at < kinds.length; at++) {
      matches = kinds[at] === kinds[at - period] ? matches + 1 : 0;
      const copies = Math.floor(matches / period);
      if (copies + 1 < minCount || copies * period <= mostCopiedLayers) continue;
      mostCopiedLayers = copies * period;
      best = { firstLayer: at + 2 - matches - period, period, count: copies + 1 };
    }
  }
  return best;
}

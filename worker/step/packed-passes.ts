import { packRows } from '../data/corpus/packing.ts';
import type { HostData } from '../engine/tensor.ts';
import { batchFeeds, type Graph } from '../graph/graph.ts';
import type { PackedShape } from '../graph/packing-feeds.ts';

/*
 * The rows of an encoder arrive padded to the longest row of the data. If most rows are shorter, the graph is compiled
 * for a few samples that hold several rows each, and a micro-batch takes as many passes as its rows need. Every pass
 * gets the whole micro-batch, and the inputs that pick its own rows. See docs/design/engines-and-memory.md.
 */

export interface PassShape extends PackedShape {
  /** The rows of a micro-batch, and the length to which they are padded. */
  rows: number;
  rowLength: number;
}

/** The inputs of a pass that follow the data, in the order of the graph's feeds. */
export type PassLayout = [
  sampleMask: Float32Array,
  sources: Int32Array,
  positions: Int32Array,
  firstTokens: Int32Array,
  /** One number: the index after the last token of a row. */
  usedTokens: Int32Array,
];

const isMask = ({ name }: { name: string }) => name === 'attention_mask';

/** Undefined if the graph does not pack rows. */
export function passShapeOf({ feeds, values }: Graph): PassShape | undefined {
  const sources = feeds.find(({ part }) => part === 'packing');
  if (sources === undefined) return undefined;
  const [samples, length] = values[sources.value]!.shape as [number, number];
  const [rows, rowLength] = values[feeds.find(isMask)!.value]!.shape as [number, number];
  return { rows, rowLength, samples, length };
}

/** Lays out the first `rows` rows of a micro-batch. The rest are padding. The graph must pack rows. */
export function packedPassesOf(graph: Graph, data: readonly HostData[], rows: number): PassLayout[] {
  const shape = passShapeOf(graph)!;
  const mask = data[batchFeeds(graph).findIndex(isMask)]!;
  // A row without tokens still needs a first token to be classified by.
  const lengthOf = (row: number) =>
    Math.max(1, mask.subarray(row * shape.rowLength, (row + 1) * shape.rowLength).lastIndexOf(1) + 1);
  return layOutRows(
    Uint32Array.from({ length: rows }, (_, row) => lengthOf(row)),
    shape,
  );
}

/** Packs rows of the given lengths into at least one pass. */
export function layOutRows(lengths: Uint32Array, shape: PassShape): PassLayout[] {
  const { rowLength, samples, length } = shape;
  const { order, sampleEnds } = packRows(lengths, length, Infinity);
  const passes = Array.from({ length: Math.max(1, Math.ceil(sampleEnds.length / samples)) }, () => emptyPass(shape));
  for (const [sample, end] of sampleEnds.entries()) {
    const [sampleMask, sources, positions, firstTokens, usedTokens] = passes[Math.floor(sample / samples)]!;
    let token = (sample % samples) * length;
    for (const row of order.subarray(sampleEnds[sample - 1] ?? 0, end)) {
      sampleMask[row] = 1;
      firstTokens[row] = token;
      for (let position = 0; position < lengths[row]!; position++, token++) {
        sources[token] = row * rowLength + position;
        positions[token] = position;
      }
    }
    usedTokens[0] = token;
  }
  return passes;
}

/** A pass without rows. Its padding repeats the micro-batch's first token, and adds nothing to the gradients. */
export function emptyPass({ rows, samples, length }: PassShape): PassLayout {
  const tokens = samples * length;
  return [
    new Float32Array(rows),
    new Int32Array(tokens),
    new Int32Array(tokens),
    new Int32Array(rows),
    Int32Array.of(0),
  ];
}

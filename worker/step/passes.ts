import { packRows } from '../data/corpus/packing.ts';
import type { HostData } from '../engine/tensor.ts';
import { batchFeeds, type Graph, packingFeedOf } from '../graph/graph.ts';
import type { PackedShape } from '../graph/packing-feeds.ts';

/*
 * Divides a micro-batch into passes, for training and for validation. Usually it takes one.
 *
 * The rows of an encoder arrive padded to the longest row of the data. If most rows are shorter, the graph is compiled
 * for a few samples that hold several rows each, and a micro-batch takes as many passes as its rows need. Every pass
 * gets the whole micro-batch, and the inputs that pick its own rows. See docs/design/engines-and-memory.md.
 */

interface PassShape extends PackedShape {
  /** The rows of a micro-batch, and the length to which they are padded. */
  rows: number;
  rowLength: number;
}

/** The inputs of a packed pass that follow the data, in the order of the graph's feeds. */
type PassLayout = [
  sampleMask: Float32Array,
  sources: Int32Array,
  positions: Int32Array,
  firstTokens: Int32Array,
  /** One number: the index after the last token of a row. */
  usedTokens: Int32Array,
];

export interface MicroBatch {
  /** The inputs from the data, with as many rows as the graph has. Only packed passes need them. */
  data: readonly HostData[] | undefined;
  /** The number of real samples. They come first, and the rest are padding. */
  samples: number;
}

export interface Pass {
  /** The inputs that follow the data, in the order of the graph's feeds. */
  layout: readonly HostData[];
  /** The positions in the micro-batch of the samples that the pass computes. */
  members: readonly number[];
}

/** Returns at least one pass, even for a micro-batch without samples. */
export function passesOf(graph: Graph, { data, samples }: MicroBatch): Pass[] {
  const all = [...Array(samples).keys()];
  const shape = passShapeOf(graph);
  if (shape === undefined) return [{ layout: sampleMasksOf(graph, samples), members: all }];
  const mask = data![batchFeeds(graph).findIndex(({ isTokenMask }) => isTokenMask)]!;
  // A row without tokens still needs a first token to be classified by.
  const lengthOf = (row: number) =>
    Math.max(1, mask.subarray(row * shape.rowLength, (row + 1) * shape.rowLength).lastIndexOf(1) + 1);
  return layOutRows(Uint32Array.from(all, lengthOf), shape).map((layout) => {
    const [sampleMask] = layout;
    return { layout, members: all.filter((at) => sampleMask[at] === 1) };
  });
}

/** The most passes that a micro-batch can take. If they pack rows, each row may need its own. */
export function maxPassesOf(graph: Graph): number {
  return passShapeOf(graph)?.rows ?? 1;
}

/** Whether the graph can run a micro-batch that has fewer samples than it was traced for. */
export function masksSamples({ feeds }: Graph): boolean {
  return feeds.some(({ part }) => part === 'sampleMask');
}

/** Returns the mask that is 1 for a real sample and 0 for padding, or an empty list if the graph has no such input. */
export function sampleMasksOf({ feeds, values }: Graph, samples: number): Float32Array[] {
  const masks = feeds.filter(({ part }) => part === 'sampleMask');
  return masks.map(({ value }) => new Float32Array(values[value]!.shape[0]!).fill(1, 0, samples));
}

/** Undefined if the graph does not pack rows. */
function passShapeOf(graph: Graph): PassShape | undefined {
  const sources = packingFeedOf(graph, 'sources');
  if (sources === undefined) return undefined;
  const mask = batchFeeds(graph).find(({ isTokenMask }) => isTokenMask)!;
  const [samples, length] = graph.values[sources]!.shape as [number, number];
  const [rows, rowLength] = graph.values[mask.value]!.shape as [number, number];
  return { rows, rowLength, samples, length };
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
function emptyPass({ rows, samples, length }: PassShape): PassLayout {
  const tokens = samples * length;
  return [
    new Float32Array(rows),
    new Int32Array(tokens),
    new Int32Array(tokens),
    new Int32Array(rows),
    Int32Array.of(0),
  ];
}

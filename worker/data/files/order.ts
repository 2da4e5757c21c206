import { splitBatch } from '@hayate/crds/world-size.ts';
import { permutation } from '../../program/permutation.ts';
import { countBelow } from '../content-split.ts';

/** Divides a dataset's samples into consecutive blocks. `counts` holds the number of samples in each block. */
export class BlockLayout {
  readonly counts: readonly number[];
  readonly numSamples: number;
  readonly #starts: Float64Array;

  constructor(counts: readonly number[]) {
    this.counts = counts;
    this.#starts = new Float64Array(counts.length + 1);
    for (const [block, count] of counts.entries()) this.#starts[block + 1] = this.start(block) + count;
    this.numSamples = this.start(counts.length);
  }

  start(block: number): number {
    return this.#starts[block] as number;
  }

  locate(index: number): { block: number; offset: number } {
    if (!(Number.isInteger(index) && index >= 0 && index < this.numSamples))
      throw new RangeError(`the dataset has ${this.numSamples} samples, but none with index ${index}`);
    const block = countBelow(this.#starts, index + 1) - 1;
    return { block, offset: index - this.start(block) };
  }
}

export interface SampleAddress {
  /** The id of the stream (a sequential reader) that reads the sample. A stream reads one block at a time. */
  stream: number;
  block: number;
  offset: number;
  /** The block that the stream reads next, for prefetching. */
  nextBlock: number | undefined;
}

interface Rank {
  rank: number;
  worldSize: number;
}

const minStreams = 8;

/**
 * Returns how many streams (sequential readers) read the dataset. A resumed job keeps its saved count. A new job gets
 * at least one stream per rank.
 * @param worldSize the job's maximum world size, even if the job starts with fewer ranks
 */
export function streamCount(state: { dataStreams?: number | undefined }, worldSize: number): number {
  return state.dataStreams ?? Math.max(minStreams, worldSize);
}

interface TrainingShard extends Rank {
  seed: number;
  startSample: number;
  globalBatchSize?: number;
  dataStreams?: number | undefined;
}

/**
 * Yields a rank's training samples indefinitely, each with its position in the global sample order. Each epoch shuffles
 * the blocks, and also the samples within each block. The shuffled sequence is cut into equal parts, called streams.
 * The global order takes one sample from each stream in turn, so it depends on neither the world size nor the batch
 * size.
 */
export function* trainingOrder(
  { counts, numSamples }: BlockLayout,
  shard: TrainingShard,
): Generator<SampleAddress & { position: number }, void, undefined> {
  const { seed, dataStreams: streams = minStreams } = shard;
  const startOf = (stream: number) =>
    stream * Math.floor(numSamples / streams) + Math.min(stream, numSamples % streams);
  const streamOf = (position: number) => (position % numSamples) % streams;
  const shuffle = (epoch: number) => {
    const blocks = permutation(counts.length, seed, epoch);
    const layout = new BlockLayout(Array.from(blocks, (block) => counts[block] as number));
    return { epoch, blocks, layout, current: new Map<number, { block: number; offsets: Uint32Array }>() };
  };
  // A rank may read different streams in the next epoch. Each new stream reuses the id of the stream that it replaces.
  // Blocks are cached by stream id, so this evicts the blocks of the old stream.
  const readerOf = (stream: number) => (isAligned(shard, streams) ? Math.floor(stream / shard.worldSize) : stream);
  let shuffled: ReturnType<typeof shuffle> | undefined;
  for (const position of positionsOf(shard, streams, streamOf)) {
    const epoch = Math.floor(position / numSamples);
    if (shuffled?.epoch !== epoch) shuffled = shuffle(epoch);
    const { blocks, layout, current } = shuffled;
    const stream = streamOf(position);
    const { block: at, offset } = layout.locate(startOf(stream) + Math.floor((position % numSamples) / streams));
    const block = blocks[at] as number;
    if (current.get(stream)?.block !== block)
      current.set(stream, { block, offsets: permutation(counts[block] as number, seed, epoch, block, 0) });
    yield {
      position,
      stream: readerOf(stream),
      block,
      offset: current.get(stream)?.offsets[offset] as number,
      nextBlock: layout.start(at + 1) < startOf(stream + 1) ? blocks[at + 1] : undefined,
    };
  }
}

/**
 * Whether each stream is read by only one rank. This holds if both the number of streams and the global batch size are
 * multiples of the world size.
 */
function isAligned({ worldSize, globalBatchSize = worldSize }: TrainingShard, streams: number): boolean {
  return streams % worldSize === 0 && globalBatchSize % worldSize === 0;
}

/**
 * Yields this rank's positions in the global sample order, chosen so that the rank reads from few streams. If {@link
 * isAligned} is true, the rank takes every `worldSize`-th position. Otherwise, each step's positions are sorted by
 * stream, and the rank takes one slice of them.
 */
function* positionsOf(
  shard: TrainingShard,
  streams: number,
  streamOf: (position: number) => number,
): Generator<number, never> {
  const { rank, worldSize, globalBatchSize = worldSize, startSample } = shard;
  if (isAligned(shard, streams)) for (let position = startSample + rank; ; position += worldSize) yield position;
  const { batchSize } = splitBatch(globalBatchSize, worldSize);
  for (let start = startSample; ; start += globalBatchSize) {
    const positions = Array.from({ length: globalBatchSize }, (_, at) => start + at);
    positions.sort((a, b) => streamOf(a) - streamOf(b));
    const own = positions.slice(rank * batchSize, (rank + 1) * batchSize).sort((a, b) => a - b);
    yield* own;
    const last: number = own.at(-1) ?? positions[globalBatchSize - 1]!;
    for (let place = own.length; place < batchSize; place++) yield last;
  }
}

/** A rank's validation samples: one contiguous range. */
export function* validationOrder(layout: BlockLayout, { rank, worldSize }: Rank): Generator<SampleAddress> {
  const startOf = (each: number) => Math.ceil((each * layout.numSamples) / worldSize);
  for (let index = startOf(rank); index < startOf(rank + 1); index++) {
    const { block, offset } = layout.locate(index);
    yield { stream: 0, block, offset, nextBlock: layout.start(block + 1) < startOf(rank + 1) ? block + 1 : undefined };
  }
}

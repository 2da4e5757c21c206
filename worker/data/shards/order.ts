import { permutation } from '../../program/permutation.ts';

/** Consecutive blocks of samples. */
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
    let [low, high] = [0, this.counts.length];
    while (high - low > 1) {
      const middle = (low + high) >>> 1;
      if (this.start(middle) <= index) low = middle;
      else high = middle;
    }
    return { block: low, offset: index - this.start(low) };
  }
}

export interface SampleAddress {
  /** Which of the rank's streams reads the sample. A stream finishes one block before it starts the next. */
  stream: number;
  block: number;
  offset: number;
  /** The stream's following block, for prefetching. */
  nextBlock: number | undefined;
}

interface Rank {
  rank: number;
  worldSize: number;
}

const minStreams = 8;

/**
 * A rank's training samples, indefinitely. Each epoch shuffles the blocks and the samples within each block, cuts the
 * result into streams of equal length, and interleaves them. A rank takes every `worldSize`-th sample. The number of
 * streams is a multiple of `worldSize`, so each stream has one reader, and it is the same for 1, 2, 4 and 8 ranks.
 */
export function* trainingOrder(
  { counts, numSamples }: BlockLayout,
  { rank, worldSize, seed, startSample }: Rank & { seed: number; startSample: number },
): Generator<SampleAddress, never, undefined> {
  const streams = Math.ceil(minStreams / worldSize) * worldSize;
  const startOf = (stream: number) =>
    stream * Math.floor(numSamples / streams) + Math.min(stream, numSamples % streams);
  for (let position = startSample + rank; ; ) {
    const epoch = Math.floor(position / numSamples);
    const blocks = permutation(counts.length, seed, epoch);
    const shuffled = new BlockLayout(Array.from(blocks, (block) => counts[block] as number));
    const current = new Map<number, { block: number; offsets: Uint32Array }>();
    for (; position < (epoch + 1) * numSamples; position += worldSize) {
      const inEpoch = position % numSamples;
      const stream = inEpoch % streams;
      const { block: at, offset } = shuffled.locate(startOf(stream) + Math.floor(inEpoch / streams));
      const block = blocks[at] as number;
      if (current.get(stream)?.block !== block)
        current.set(stream, { block, offsets: permutation(counts[block] as number, seed, epoch, block, 0) });
      yield {
        stream: Math.floor(stream / worldSize),
        block,
        offset: current.get(stream)?.offsets[offset] as number,
        nextBlock: shuffled.start(at + 1) < startOf(stream + 1) ? blocks[at + 1] : undefined,
      };
    }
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

import { generator } from '../../engine/random.ts';
import { ProgramError } from '../../errors/program-error.ts';
import type { Batch, IndexedDataset } from '../../program/define.ts';
import { type Block, BlockReader, type RawSample } from '../files/block-reader.ts';
import { listOfFiles } from '../files/files.ts';
import { BlockLayout, type SampleAddress, trainingOrder, validationOrder } from '../files/order.ts';
import { nameOf, registerInput } from '../opened-inputs.ts';
import { SampleError } from '../sample-error.ts';
import type { BatchIndices, SampleSource } from '../samples.ts';
import { addSummary } from '../scope.ts';
import type { DataShard } from '../source.ts';

/**
 * Converts a stored sample to a batch of size 1. If this function throws, the sample counts as corrupt. `random` is the
 * same kind of random number generator that a dataset's `getItem` receives.
 */
export type MapFunction<T> = (sample: T, random: () => number) => Batch | Promise<Batch>;

export function checkMap(caller: string, options: { map?: unknown } | undefined): void {
  if (typeof options?.map !== 'function')
    throw new ProgramError('badOption', `${caller} needs the option map: (sample) => ({ x, y })`);
}

/** Warns that shards were skipped in whole or in part. Each counts as only one sample, whatever it has lost. */
export function warnOfBrokenShards(names: readonly string[]): void {
  if (names.length === 0) return;
  const message = `broken shards: ${listOfFiles(names)}`;
  const problem = 'each counts as one skipped sample, but the rest of the shard is lost';
  addSummary(message, `${message}; ${problem}; replace these files`);
}

export interface ShardedBatch {
  indices: number[];
  /** The position of each sample in the sample order that all ranks share. */
  positions: number[];
  raw: Promise<RawSample>[];
}

/**
 * A dataset that is read in blocks, such as Parquet row groups. Normally the data thread reads block after block, and
 * the loader threads run `map`. `getItem` reads a whole block for one sample, so it is used only for the first batch
 * and to replace corrupt samples.
 */
export class ShardedDataset implements SampleSource {
  readonly numSamples: number;
  readonly #blocks: readonly Block[];
  readonly #layout: BlockLayout;
  readonly #map: MapFunction<never>;
  readonly #randomAccess: BlockReader;

  constructor(blocks: readonly Block[], map: MapFunction<never>) {
    this.#blocks = blocks;
    this.#layout = new BlockLayout(blocks.map(({ numSamples }) => numSamples));
    this.#map = map;
    this.#randomAccess = new BlockReader(blocks);
    this.numSamples = this.#layout.numSamples;
    registerInput('files', () =>
      blocks.map(({ file, numSamples, sizeBytes }) => [nameOf(file), numSamples, sizeBytes]),
    );
  }

  readonly getItem = async (index: number, random: () => number): Promise<Batch> => {
    const address = { ...this.#layout.locate(index), stream: 0, nextBlock: undefined };
    return this.#decode(await this.#randomAccess.read(address), random);
  };

  /**
   * Picks a random block from which to take the replacement for a corrupt sample. To save reads, all corrupt samples of
   * one block take their replacements from the same block.
   */
  readonly replacementRange: NonNullable<SampleSource['replacementRange']> = (index, { seed, epoch, attempt }) => {
    const layout = this.#layout;
    const { block: own } = layout.locate(index);
    // The first attempt avoids the sample's own block, which may be entirely corrupt.
    const candidates = this.numSamples - (attempt === 1 ? (layout.counts[own] as number) : 0);
    const sampled = layout.start(own + 1) + Math.floor(generator(seed, epoch, own, attempt)() * candidates);
    const { block } = layout.locate(sampled % this.numSamples);
    return { start: layout.start(block), count: layout.counts[block] as number };
  };

  /** Returns a view of this dataset that takes the samples at `indices` from `raw` instead of reading them again. */
  preloaded(indices: readonly number[], raw: readonly RawSample[]): SampleSource {
    const getItem: IndexedDataset['getItem'] = (index, random) => {
      const sample = raw[indices.indexOf(index)];
      return sample === undefined ? this.getItem(index, random) : this.#decode(sample, random);
    };
    return { numSamples: this.numSamples, getItem, replacementRange: this.replacementRange };
  }

  /** Returns the indices of a batch for inferring shapes. It uses the first samples, which are cheap to read. */
  exampleBatch(batchSize: number): BatchIndices {
    return { first: 0, indices: Array.from({ length: batchSize }, (_, at) => at % this.numSamples) };
  }

  /** Yields this rank's micro-batches indefinitely. */
  trainingBatches(shard: DataShard & { startSample: number }): Generator<ShardedBatch> {
    const { worldSize, batchSize, globalBatchSize = worldSize * batchSize, microBatchSize = batchSize } = shard;
    const paddingSamples = Math.ceil(batchSize / microBatchSize) * microBatchSize - batchSize;
    const padded = trainingOrder(this.#layout, { ...shard, globalBatchSize }).flatMap((address, at) => {
      const endsBatch = (at + 1) % batchSize === 0;
      return Array<typeof address>(endsBatch ? 1 + paddingSamples : 1).fill(address);
    });
    return this.#read(padded, microBatchSize);
  }

  validationBatches(shard: DataShard): Generator<ShardedBatch> {
    return this.#read(validationOrder(this.#layout, shard), shard.batchSize);
  }

  *#read(order: Iterable<SampleAddress & { position?: number }>, batchSize: number): Generator<ShardedBatch> {
    const reader = new BlockReader(this.#blocks);
    let batch: ShardedBatch = { indices: [], positions: [], raw: [] };
    for (const address of order) {
      const reading = reader.read(address);
      reading.catch(() => {}); // awaited with its chunk
      const index = this.#layout.start(address.block) + address.offset;
      batch.indices.push(index);
      batch.positions.push(address.position ?? index);
      batch.raw.push(reading);
      if (batch.raw.length < batchSize) continue;
      yield batch;
      batch = { indices: [], positions: [], raw: [] };
    }
    if (batch.raw.length > 0) yield batch;
  }

  async #decode(sample: RawSample, random: () => number): Promise<Batch> {
    if ('error' in sample) throw new SampleError(sample.file, sample.position, sample.error);
    try {
      return await this.#map(sample.value as never, random);
    } catch (error) {
      throw error instanceof ProgramError ? error : new SampleError(sample.file, sample.position, error);
    }
  }
}

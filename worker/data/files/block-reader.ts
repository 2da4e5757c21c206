import { ProgramError } from '../../errors/program-error.ts';
import type { SampleAddress } from './order.ts';

/** A sample before decoding, or the reason why the sample is unreadable. Can be posted to a data loader thread. */
export type RawSample = { file: string; position: string } & ({ value: unknown } | { error: string });

/** The unit of IO: a Parquet row group, or consecutive samples of a tar file. */
export interface Block {
  file: string;
  /** Index of the first sample within the file. */
  first: number;
  numSamples: number;
  sizeBytes: number;
  /** If this rejects with anything other than a ProgramError, all samples of the block count as corrupt. */
  read(): Promise<LoadedBlock>;
}

export type LoadedBlock = (offset: number) => RawSample;

const maxPrefetchBytes = 16 << 20;

/** Reads samples for several sequential readers ("streams"). Caches the current and the next block of each stream. */
export class BlockReader {
  readonly #blocks: readonly Block[];
  readonly #streams = new Map<number, { loaded: Map<number, Promise<LoadedBlock>>; idle: Promise<void> }>();

  constructor(blocks: readonly Block[]) {
    this.#blocks = blocks;
  }

  async read({ stream: id, block, offset, nextBlock = block }: SampleAddress): Promise<RawSample> {
    const stream = this.#streams.get(id) ?? {
      loaded: new Map<number, Promise<LoadedBlock>>(),
      idle: Promise.resolve(),
    };
    this.#streams.set(id, stream);
    const needed = (this.#blocks[nextBlock] as Block).sizeBytes <= maxPrefetchBytes ? [block, nextBlock] : [block];
    for (const each of needed) {
      if (stream.loaded.has(each)) continue;
      const other = this.#streams.values().find(({ loaded }) => loaded.has(each));
      const loading = other?.loaded.get(each) ?? stream.idle.then(() => loadBlock(this.#blocks[each] as Block));
      stream.loaded.set(each, loading);
      stream.idle = loading.then(ignore, ignore);
    }
    for (const each of stream.loaded.keys()) if (!needed.includes(each)) stream.loaded.delete(each);
    return (await (stream.loaded.get(block) as Promise<LoadedBlock>))(offset);
  }
}

function ignore(): void {}

export async function loadBlock(block: Block): Promise<LoadedBlock> {
  try {
    return await block.read();
  } catch (error) {
    if (error instanceof ProgramError) throw error;
    return (offset) => ({ file: block.file, position: `sample ${block.first + offset}`, error: String(error) });
  }
}

import { ProgramError } from '../../errors/program-error.ts';
import { parseBoundedJson } from '../../io/json.ts';
import type { IndexedDataset } from '../../program/define.ts';
import type { Block, LoadedBlock } from '../files/block-reader.ts';
import { type DataFile, type DataFiles, emptyDataset, type FileOptions, openFiles, readRange } from '../files/files.ts';
import { maxSampleValues, SampleError } from '../sample-error.ts';
import { rejectUnknownOptions } from '../samples.ts';
import { dataScope, sharedAcrossThreads } from '../scope.ts';
import { checkMap, type MapFunction, ShardedDataset, warnOfBrokenShards } from './sharded-dataset.ts';
import { type TarSample, tarSamples } from './tar.ts';
import type { ShardIndex } from './tar-index.ts';

/**
 * The files of one sample, keyed by extension. The property of a missing file is undefined. The exception is `cls`: if
 * that file is missing, reading the property throws.
 */
export interface WebDatasetSample {
  /** The path of the sample's files in the shard, without extension. */
  __key__: string;
  /** The class index. */
  cls: number;
  /** The text, decoded as UTF-8. */
  txt: string;
  /** The parsed JSON. */
  json: unknown;
  /** The bytes of the file, for `decodeImage`. */
  jpg: Uint8Array;
  /** The bytes of the file, for `decodeImage`. */
  png: Uint8Array;
  [extension: string]: unknown;
}

export interface WebDatasetOptions<Sample> extends FileOptions {
  /** Receives a sample's files by extension. `cls`, `txt` and `json` files are decoded, and other files are bytes. */
  map: MapFunction<Sample>;
  /**
   * Path or URL of an index of the samples' offsets. If a local index file is missing, it is created. By default, there
   * is no index, and the shards are scanned at every start.
   */
  index?: string | URL;
}

/**
 * Streams uncompressed tar shards, like `webdataset.WebDataset(urls).decode().map(…)` in PyTorch. Hayate shuffles the
 * data every epoch, and each rank reads only its own part.
 * @throws ProgramError if a shard is missing or there are no samples
 * @example
 * const data = () =>
 *   webDataset('/data/train-{000..127}.tar', {
 *     index: '/data/train.index.json',
 *     map: async ({ jpg, cls }) => ({ x: await decodeImage(jpg), y: Int32Array.of(cls) }),
 *   });
 */
export async function webDataset<Sample = WebDatasetSample>(
  shards: DataFiles,
  options: WebDatasetOptions<Sample>,
): Promise<IndexedDataset> {
  checkMap('webDataset', options);
  rejectUnknownOptions('webDataset', options, ['map', 'index', 'headers']);
  const { skip, warn } = dataScope();
  const files = await openFiles(shards, /\.tar$/i, options);
  const { isBroken, loadIndex } = await import('./tar-index.ts');
  const key = JSON.stringify(['webDataset', shards]);
  const index = await sharedAcrossThreads(key, () => loadIndex(files, options.index, options));
  const blocks = files.flatMap((file, at) => {
    const shard = index[at] as ShardIndex;
    for (const { position, reason } of shard.corrupt) skip(new SampleError(file.name, position, reason));
    return [...blocksOf(file, shard)];
  });
  warnOfBrokenShards(index.filter(isBroken).map(({ name }) => name));
  const partial = index.filter(({ ignored }) => ignored.count > 0);
  if (partial[0] !== undefined) {
    const total = partial.reduce((sum, { ignored }) => sum + ignored.count, 0);
    const example = `${partial[0].ignored.example} in ${partial[0].name}`;
    warn(`ignored ${total} tar entries that are not files named KEY.EXTENSION, such as ${example}`);
  }
  if (blocks.length === 0) throw emptyDataset(files);
  return new ShardedDataset(blocks, (sample: Encoded, random) => options.map(decode(sample) as Sample, random));
}

interface Encoded {
  key: string;
  fields: (readonly [extension: string, contents: Uint8Array])[];
}

function* blocksOf(file: DataFile, { blocks, sizeBytes }: ShardIndex): Generator<Block> {
  let first = 0;
  for (const [start, end, numSamples] of blocks) {
    const read = async (): Promise<LoadedBlock> => {
      if ((await file.size()) !== sizeBytes)
        throw new ProgramError('badData', `${file.name} has changed since it was indexed; delete the index`);
      const bytes = await readRange(file, start, end);
      const samples = await Array.fromAsync(tarSamples([Buffer.from(bytes.buffer)]));
      if (samples.length !== numSamples) throw new Error(`bytes ${start} to ${end} do not match the index`);
      return (offset) => {
        const { key, fields, start: at } = samples[offset] as TarSample;
        // Copy each field out of `bytes`. Posting a view to another thread would clone all of `bytes`.
        const value: Encoded = { key, fields: Array.from(fields, ([name, range]) => [name, bytes.slice(...range)]) };
        return { file: file.name, position: `${key} at byte ${start + at}`, value };
      };
    };
    yield { file: file.name, first, numSamples, sizeBytes: end - start, read };
    first += numSamples;
  }
}

const utf8 = new TextDecoder('utf-8', { fatal: true });

function decode({ key, fields }: Encoded): object {
  const sample = {
    __key__: key,
    ...Object.fromEntries(fields.map(([name, bytes]) => [name, decodeField(name, bytes)])),
  };
  if ('cls' in sample) return sample;
  // Reading a missing label throws, because Int32Array.of(undefined) would silently be class 0.
  return Object.defineProperty(sample, 'cls', {
    get() {
      throw new Error(`${key}.cls is missing; the files of a sample must be adjacent in the shard`);
    },
  });
}

function decodeField(name: string, bytes: Uint8Array): unknown {
  const format = name.slice(name.lastIndexOf('.') + 1);
  if (format === 'txt') return utf8.decode(bytes);
  if (format === 'json') return parseBoundedJson(utf8.decode(bytes), maxSampleValues);
  if (format !== 'cls') return bytes;
  const label = utf8.decode(bytes).trim();
  if (!/^-?\d+$/.test(label)) throw new Error(`${name} is not an integer`);
  return Number(label);
}

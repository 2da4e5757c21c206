import { randomUUID } from 'node:crypto';
import { existsSync, renameSync, writeFileSync } from 'node:fs';
import { z } from 'zod';
import { ProgramError, textOf } from '../../errors/program-error.ts';
import { readAtMost } from '../../io/http.ts';
import { parseBoundedJson } from '../../io/json.ts';
import { type DataFile, type FileOptions, isRemote, mapFiles, openFile, optionsFor } from '../files/files.ts';
import { dataScope } from '../scope.ts';
import { recordBytes, tarSamples } from './tar.ts';

const count = z.int().nonnegative();
const shardIndex = z.object({
  /** The shard's file name without its directory, so that the dataset can be moved. */
  name: z.string(),
  sizeBytes: count,
  /** The shard's blocks, which are runs of consecutive samples: [start byte, end byte, number of samples]. */
  blocks: z.array(z.tuple([count, count, count])),
  corrupt: z.array(z.object({ position: z.string(), reason: z.string() })),
  ignored: z.object({ count, example: z.string() }),
});
export type ShardIndex = z.infer<typeof shardIndex>;

const maxBlockBytes = 4 << 20;
/** Each shard is cut into at least this many blocks, so that even a small dataset can be divided among the ranks. */
const minBlocksPerShard = 16;
const maxSampleBytes = 256 << 20;

const brokenReason = 'the shard is truncated or corrupt';

/** Whether the end of a shard is unreadable. */
export const isBroken = ({ corrupt }: ShardIndex) => corrupt.some(({ reason }) => reason.startsWith(brokenReason));

const baseName = ({ name }: DataFile) => name.slice(name.lastIndexOf('/') + 1);

/** Reads the shards' index from `location`. If the file does not exist, scans the shards and saves the index there. */
export async function loadIndex(
  shards: readonly DataFile[],
  location: string | URL | undefined,
  options: FileOptions,
): Promise<ShardIndex[]> {
  const { warn } = dataScope();
  if (location === undefined) {
    warn(`every rank scans all shards (${shards[0]?.name}, …) at every start; set the index option to avoid this`);
    return mapFiles(shards, scan);
  }
  const file = openFile(location, optionsFor(location, shards, options));
  if (isRemote(location) || existsSync(file.name)) {
    const saved = await readIndex(file, shards);
    // Scan corrupt shards again, because they may have been repaired after the index was saved.
    for (const [at, shard] of shards.entries()) if (saved[at]?.corrupt.length) saved[at] = await scan(shard);
    return saved;
  }
  const index = await mapFiles(shards, scan);
  try {
    // Write to a unique temporary file and rename it, because several ranks may save the index at once.
    const temporary = `${file.name}.${randomUUID()}`;
    writeFileSync(temporary, JSON.stringify(index));
    renameSync(temporary, file.name);
  } catch (error) {
    warn(`cannot save the index ${file.name}, so the next start scans the shards again: ${textOf(error)}`);
  }
  return index;
}

async function readIndex(file: DataFile, shards: readonly DataFile[]): Promise<ShardIndex[]> {
  // The index file is untrusted, so limit its size. The limit allows for shards of up to 4 GiB each, plus a few shards
  // of 100 GiB.
  const maxValues = 500_000 + 4096 * shards.length;
  const document = await readAtMost(file.stream(), 16 * maxValues)
    .then((bytes) => parseBoundedJson(bytes.toString(), maxValues))
    .catch((error: unknown) => {
      if (error instanceof ProgramError) throw error;
    });
  const index = z.array(shardIndex).safeParse(document).data;
  const describes = (shard: DataFile, at: number) =>
    baseName(shard) === index?.[at]?.name && hasPlausibleBlocks(index[at]);
  if (index?.length === shards.length && shards.every(describes)) return index;
  throw new ProgramError('badData', `${file.name} is not an index of these shards; delete it or choose another path`);
}

/** Whether a shard's blocks are in order and plausibly sized. A forged index could otherwise cause huge allocations. */
function hasPlausibleBlocks({ blocks, sizeBytes }: ShardIndex): boolean {
  return blocks.every(([start, end, numSamples], at) => {
    const isInOrder = start >= (blocks[at - 1]?.[1] ?? 0) && end <= sizeBytes;
    return isInOrder && end - start <= maxSampleBytes && numSamples > 0 && numSamples * recordBytes <= end - start;
  });
}

async function scan(file: DataFile): Promise<ShardIndex> {
  if (/\.(t?gz|zst|xz|bz2)$/.test(file.name))
    throw new ProgramError('badData', `${file.name} is compressed and cannot be read in ranges; decompress it`);
  const sizeBytes = await file.size();
  const blockBytes = Math.min(maxBlockBytes, sizeBytes / minBlocksPerShard);
  const index: ShardIndex = {
    name: baseName(file),
    sizeBytes,
    blocks: [],
    corrupt: [],
    ignored: { count: 0, example: '' },
  };
  const ignore = (example: string) => {
    index.ignored = { count: index.ignored.count + 1, example };
  };
  let scanned = 0;
  try {
    if (sizeBytes === 0) throw new Error('the file is empty');
    for await (const { key, start, end } of tarSamples(file.stream(), ignore)) {
      // Detect truncation here, because tar-stream accepts an archive that was cut off between two entries.
      if (end === sizeBytes) throw new Error('the end-of-archive marker is missing');
      scanned = end;
      const last = index.blocks.at(-1);
      if (end - start > maxSampleBytes)
        index.corrupt.push({ position: `${key} at byte ${start}`, reason: `it exceeds ${maxSampleBytes >> 20} MiB` });
      else if (last !== undefined && end - last[0] <= blockBytes) {
        last[1] = end;
        last[2] += 1;
      } else index.blocks.push([start, end, 1]);
    }
  } catch (error) {
    if (error instanceof ProgramError) throw error;
    const reason = `${brokenReason}, and its last ${sizeBytes - scanned} bytes are unreadable`;
    index.corrupt.push({ position: `byte ${scanned}`, reason: `${reason}: ${textOf(error)}` });
  }
  return index;
}

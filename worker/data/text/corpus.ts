import { createHash } from 'node:crypto';
import { appendFileSync, closeSync, openSync, readFileSync, readSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import { version } from '@hayate/crds/version.ts';
import { DataUnavailableError } from '../../errors/data-unavailable.ts';
import { ProgramError } from '../../program/program-error.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { SampleError, type SkippedSample } from '../sample-error.ts';
import { dataScope, withScope } from '../scope.ts';
import { type DataFile, emptyDataset, isRemote, mapFiles } from '../shards/files.ts';
import { columnsOf, detectFormat, labelOf, type RowFormat, type TextFormat } from './documents.ts';
import { Encoder, type EncodeSettings, firstLabelOf } from './encode.ts';
import { type EncodeResult, EncoderPool, encodeRows } from './encoder-pool.ts';
import type { RowIndex } from './packing.ts';
import { type Row, readRows } from './rows.ts';
import { cachedFolder, tokenCacheDirectory } from './token-cache.ts';
import { sourceOf } from './tokenizer.ts';

interface Description {
  format: TextFormat;
  /** CRC-32 of the tokens, the rows' lengths and the labels. */
  checksum: number;
  /** The distinct classes of classified texts. The last token of such a row is an index into them. */
  labels: string[];
  /** Corrupt rows. */
  skipped: SkippedSample[];
}

/** The tokenized rows of some files, at their full length. Threads can share it. */
export interface Corpus extends RowIndex, Description {
  /** Ids with `labelBit`, or the path of a file with them. */
  tokens: Uint32Array | string;
}

export interface CorpusRequest {
  files: readonly DataFile[];
  tokenizer: Tokenizer;
  settings: EncodeSettings;
  columns: RowFormat;
}

/** Smaller files are tokenized faster than a thread starts. */
const minCachedBytes = 256 << 10;
const maxTokensInMemory = 2 ** 28;
/** Each holds a tokenizer, which takes up to 500 MB. */
const maxThreads = 8;
const rowsPerRequest = 128;
/** More suggest that the column holds something else, such as an id. */
const maxClasses = 10_000;
const progressIntervalMs = 2000;

/** Tokenizes the files, or finds the result in the cache. Corrupt rows are charged to the skip budget. */
export async function loadCorpus(request: CorpusRequest): Promise<Corpus> {
  const { files, tokenizer, settings, columns } = request;
  const { host } = dataScope();
  const source = sourceOf(tokenizer);
  const bytes = (await mapFiles(files, sizeOf)).reduce((sum, size) => sum + size, 0);
  if (source === undefined || bytes < minCachedBytes) return await loadIntoMemory(request);
  const setup = { source: { text: source.text, prependScheme: source.prependScheme }, settings };
  const key = JSON.stringify([version, setup, columns, await mapFiles(files, versionOf)]);
  const fill = async (folder: string) => {
    const threads = Math.min(maxThreads, host.cores, Math.ceil(bytes / minCachedBytes));
    const pool = new EncoderPool(setup, threads);
    const append = (tokens: Uint32Array, rows: Uint32Array) => {
      appendFileSync(join(folder, 'tokens.bin'), new Uint8Array(tokens.buffer));
      appendFileSync(join(folder, 'rows.bin'), new Uint8Array(rows.buffer));
    };
    try {
      writeFileSync(join(folder, 'corpus.json'), JSON.stringify(await tokenize(request, pool, 2 * threads, append)));
    } finally {
      await pool.close();
    }
  };
  const progress = throttledProgress();
  const onWait = (other: string) =>
    progress((statSync(join(other, 'rows.bin'), { throwIfNoEntry: false })?.size ?? 0) / 8);
  let folder: string;
  try {
    folder = await cachedFolder(
      { root: tokenCacheDirectory(host.env), clock: host.clock },
      createHash('sha256').update(key).digest('hex'),
      fill,
      onWait,
    );
  } catch (error) {
    if (error instanceof ProgramError || !(error instanceof Error && 'syscall' in error)) throw error;
    const advice = 'set HAYATE_TOKEN_CACHE to a writable directory with room for 4 bytes per token';
    throw new DataUnavailableError(`cannot store the tokens of ${files[0]!.name}: ${error.message}; ${advice}`, {
      cause: error,
    });
  }
  const description = JSON.parse(readFileSync(join(folder, 'corpus.json'), 'utf8')) as Description;
  for (const row of description.skipped) dataScope().skip(row);
  const rows = new Uint32Array(new Uint8Array(readFileSync(join(folder, 'rows.bin'))).buffer);
  return { ...description, ...indexOf(rows), tokens: join(folder, 'tokens.bin') };
}

function throttledProgress(): (rows: number) => void {
  const { progress, host } = dataScope();
  let reportedMs = host.clock();
  return (rows) => {
    if (Math.abs(host.clock() - reportedMs) < progressIntervalMs) return;
    reportedMs = host.clock();
    progress(rows);
  };
}

/** 0 if a server sends no size. Its other errors recur when the file is read. */
async function sizeOf(file: DataFile): Promise<number> {
  try {
    return await file.size();
  } catch (error) {
    if (error instanceof DataUnavailableError || !isRemote(file.name)) throw error;
    return 0;
  }
}

/** Changes with the file's content. A file without a version, as from a server without strong ETags, is read. */
async function versionOf(file: DataFile): Promise<string> {
  const known = await file.version?.();
  if (known !== undefined) return [file.name, known].join();
  const hash = createHash('sha256');
  for await (const chunk of file.stream()) hash.update(chunk);
  return [file.name, hash.digest('hex')].join();
}

async function loadIntoMemory(request: CorpusRequest): Promise<Corpus> {
  const encoder = new Encoder(request.tokenizer, request.settings);
  const [tokens, rows]: [Uint32Array[], Uint32Array[]] = [[], []];
  let count = 0;
  const inline = { encode: async (each: Parameters<EncoderPool['encode']>[0]) => encodeRows(encoder, each) };
  const description = await tokenize(request, inline, 1, (moreTokens, moreRows) => {
    count += moreTokens.length;
    if (count > maxTokensInMemory)
      throw new ProgramError(
        'badBatch',
        `the text exceeds ${maxTokensInMemory} tokens; use the result of loadTokenizer`,
      );
    tokens.push(moreTokens);
    rows.push(moreRows);
  });
  return { ...description, ...indexOf(joined(rows, ArrayBuffer)), tokens: joined(tokens, SharedArrayBuffer) };
}

function joined(parts: readonly Uint32Array[], Memory: new (bytes: number) => ArrayBufferLike): Uint32Array {
  const all = new Uint32Array(new Memory(parts.reduce((sum, part) => sum + part.byteLength, 0)));
  let filled = 0;
  for (const part of parts) {
    all.set(part, filled);
    filled += part.length;
  }
  return all;
}

/** @param rows the length and the first label of each row */
function indexOf(rows: Uint32Array): RowIndex {
  const ends = new Float64Array(new SharedArrayBuffer(4 * rows.length));
  const firstLabels = new Uint32Array(new SharedArrayBuffer(2 * rows.length));
  for (let row = 0; row < ends.length; row++) {
    ends[row] = (ends[row - 1] ?? 0) + rows[2 * row]!;
    firstLabels[row] = rows[2 * row + 1]!;
  }
  return { ends, firstLabels };
}

/** Reads, encodes and appends all rows in their order, with at most `maxPending` requests in flight. */
async function tokenize(
  { files, columns }: CorpusRequest,
  pool: Pick<EncoderPool, 'encode'>,
  maxPending: number,
  append: (tokens: Uint32Array, rows: Uint32Array) => void,
): Promise<Description> {
  const scope = dataScope();
  const skipped: SkippedSample[] = [];
  const skip = ({ file, position, message }: SkippedSample) => {
    scope.skip({ file, position, message });
    skipped.push({ file, position, message });
  };
  // A row that cannot be read is charged after those before it have been encoded, so that errors come in file order.
  const unreadable: SkippedSample[] = [];
  const skipLater = (row: SkippedSample) => {
    if (unreadable.push(row) > rowsPerRequest) unreadable.splice(0).forEach(skip);
  };
  type Queued = Row & { after: SkippedSample[] };
  const pending: { rows: Queued[]; result: Promise<EncodeResult> }[] = [];
  let format: TextFormat | undefined;
  let batch: Queued[] = [];
  let [checksum, done] = [0, 0];
  const progress = throttledProgress();
  const labels = new Map<string, number>();
  const labelIndexOf = (row: unknown) => {
    const label = labelOf(row, columns.labels!);
    if (!labels.has(label)) labels.set(label, labels.size);
    if (labels.size <= maxClasses) return labels.get(label)!;
    const problem = `column ${columns.labels!.column} has more than ${maxClasses} distinct values`;
    throw new ProgramError('badBatch', `${problem}; set labelColumn to the column of the classes`);
  };

  const flush = async (keep: number) => {
    if (batch.length > 0) {
      const result = pool.encode({ rows: batch.map(({ value }) => value), format: format!, columns });
      pending.push({ rows: batch, result });
      batch = [];
    }
    while (pending.length > keep) {
      const { rows, result } = pending.shift()!;
      const response = await result;
      if ('problem' in response) throw new ProgramError('badBatch', response.problem);
      const encoded = response.rows.flatMap((each, at) => {
        rows[at]!.after.forEach(skip);
        if (typeof each === 'string') skip(new SampleError(rows[at]!.file, rows[at]!.position, each));
        else if (format === 'classification') each[0]![each[0]!.length - 1]! += labelIndexOf(rows[at]!.value);
        return typeof each === 'string' ? [] : each;
      });
      const index = Uint32Array.from(encoded.flatMap((tokens) => [tokens.length, firstLabelOf(tokens)]));
      for (const tokens of encoded) checksum = crc32(tokens, crc32(String(tokens.length), checksum));
      append(joined(encoded, ArrayBuffer), index);
      progress((done += rows.length));
    }
  };

  let batchBytes = 0;
  const rowOptions = { columns: columnsOf(columns), sampleBy: columns.sampleBy ?? 'line', skip: skipLater };
  // The Parquet reader takes its budget from the scope.
  await withScope({ ...scope, skip: skipLater }, async () => {
    for (const file of files) {
      for await (const row of readRows(file, rowOptions)) {
        try {
          format ??= detectFormat(row.value, columns);
        } catch (error) {
          skipLater(new SampleError(row.file, row.position, error));
          continue;
        }
        batchBytes += row.bytes;
        batch.push({ ...row, after: unreadable.splice(0) });
        if (batch.length < rowsPerRequest && batchBytes < minCachedBytes) continue;
        await flush(maxPending - 1);
        batchBytes = 0;
      }
    }
  });
  await flush(0);
  unreadable.forEach(skip);
  if (format === undefined) throw emptyDataset(files);
  return { format, checksum: crc32([...labels.keys()].join(), checksum), labels: [...labels.keys()], skipped };
}

/** The tokens from `start` to `end` (exclusive). */
export function readTokens({ tokens }: Corpus, start: number, end: number): Uint32Array {
  if (typeof tokens !== 'string') return tokens.subarray(start, end);
  const result = new Uint32Array(end - start);
  try {
    const descriptor = openSync(tokens, 'r');
    try {
      if (readSync(descriptor, result, 0, result.byteLength, 4 * start) < result.byteLength)
        throw new Error('it is truncated');
    } finally {
      closeSync(descriptor);
    }
  } catch (cause) {
    const problem = `cannot read the cached tokens in ${tokens}: ${(cause as Error).message}`;
    throw new DataUnavailableError(`${problem}; delete its folder`, { cause });
  }
  return result;
}

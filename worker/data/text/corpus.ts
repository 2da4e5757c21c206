import { createHash } from 'node:crypto';
import {
  appendFileSync,
  closeSync,
  existsSync,
  openSync,
  readFileSync,
  readSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { basename, join } from 'node:path';
import { crc32 } from 'node:zlib';
import { isObject } from '@hayate/crds/object-meta.ts';
import { version } from '@hayate/crds/version.ts';
import { DataUnavailableError } from '../../errors/data-unavailable.ts';
import { ProgramError, textOf } from '../../errors/program-error.ts';
import { askRank0 } from '../../io/hub/rank0.ts';
import { throttled } from '../../io/progress.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { splitHashBits } from '../content-split.ts';
import { SampleError, type SkippedSample } from '../sample-error.ts';
import { type DataScope, dataScope } from '../scope.ts';
import { type DataFile, emptyDataset, isRemote, mapFiles } from '../shards/files.ts';
import {
  Cells,
  columnsOf,
  detectFormat,
  exampleOf,
  labelColumnOf,
  labelOf,
  normalizedLabel,
  optionalColumns,
  type RowFormat,
  type TextFormat,
} from './documents.ts';
import { type EncodedRow, Encoder, type EncodeSettings, firstLabelOf } from './encode.ts';
import { type EncodeResult, EncoderPool, type EncoderSetup, encodeRows, maxEncoderThreads } from './encoder-pool.ts';
import { explainColumns, explainMissingColumn } from './missing-columns.ts';
import { type CorpusIndex, sequenceKinds } from './packing.ts';
import { type Row, type RowOptions, readRows } from './rows.ts';
import {
  cachedFolder,
  entryFiles,
  manifestName,
  type TokenManifest,
  tokenCacheDirectory,
  writeManifest,
} from './token-cache.ts';
import { sourceOf } from './tokenizer.ts';

interface Description {
  formats: TextFormat[];
  hasChats: boolean;
  /**
   * Whether rows have a prompt column that is trained as plain text, without the chat template. False if most of these
   * prompts have a special token in their own text, because the user has then applied the template already.
   */
  hasPlainPrompts: boolean;
  /** The number of rows, not counting corrupt rows. */
  numRows: number;
  /** The names of the columns and keys that are in the rows but do not affect the tokens. */
  unused: string[];
  /** The number of rows with each remark, such as `with an empty answer`. */
  remarks: Record<string, number>;
  /** CRC-32 of the tokens, the sequences' lengths and the labels. */
  checksum: number;
  /** The distinct class labels of a classification corpus. Each row's last token holds an index into this list. */
  labels: string[];
  /** The distinct lists of classes that the files name in their metadata. A class need not have a row. */
  classLists: string[][];
  skipped: SkippedSample[];
}

/** The tokenized rows of a set of files, without truncation. A corpus can be shared between threads. */
export interface Corpus extends CorpusIndex, Description {
  /** The token ids, or the path of a file that holds them. `labelBit` is set in the ids that count toward the loss. */
  tokens: Uint32Array | string;
  /** For each row, 53 bits of a hash of its tokens and labels, or 0 if the row has no tokens. */
  rowHashes: Float64Array;
  /** For each row, the hash of its text that decides its validation split, or NaN if the row has no tokens. */
  splitHashes: Float64Array;
  /** For each preference pair, the hash of its prompt, or NaN if the pair has no tokens. Empty for other formats. */
  promptHashes: Float64Array;
}

export interface CorpusRequest {
  files: readonly DataFile[];
  tokenizer: Tokenizer;
  settings: EncodeSettings;
  columns: RowFormat;
}

/**
 * Increase this number if a change may turn most rows into other tokens, labels or hashes. A job is then refused if it
 * resumes an older checkpoint with other samples, even if the reason is only that its data has grown.
 */
export const encodingVersion = 10;
/**
 * Increase this number to renew the token cache: if a field of {@link Description} is added or redefined, or if the
 * tokens of some rows change while {@link encodingVersion} stays the same.
 */
const descriptionVersion = 5;

/** Datasets below this size are not cached, because tokenizing them takes less time than starting a thread. */
const minCachedBytes = 256 << 10;
const maxTokensInMemory = 2 ** 28;
const rowsPerRequest = 128;
/** The limit on distinct class labels. A column with more values probably holds something else, such as an id. */
const maxClasses = 10_000;
const waitingIntervalMs = 250;
const maxUnusedNames = 64;
/**
 * How many numbers the index stores for each sequence. They are the sequence's length, the position of its first label,
 * its row, its kind, and the two halves of each of the row's three hashes.
 */
const indexFields = 10;

/**
 * Returns the tokens of the files. It tries the local cache first, then the job's storage or rank 0, and otherwise
 * tokenizes the files. Corrupt rows count toward `maxSkippedSamples`.
 */
export async function loadCorpus(request: CorpusRequest): Promise<Corpus> {
  const { files, tokenizer, settings } = request;
  const source = sourceOf(tokenizer);
  const bytes = (await mapFiles(files, sizeOf)).reduce((sum, size) => sum + size, 0);
  if (source === undefined || bytes < minCachedBytes) return await loadIntoMemory(request);
  const setup = { source: { text: source.text, config: source.config }, settings };
  let folder: string;
  try {
    folder = await openEntry(request, setup, bytes);
  } catch (error) {
    if (error instanceof ProgramError || !(error instanceof Error && 'syscall' in error)) throw error;
    const advice = 'set HAYATE_TOKEN_CACHE to a writable directory with room for 4 bytes per token';
    throw new DataUnavailableError(`cannot store the tokens of ${files[0]!.name}: ${error.message}; ${advice}`, {
      cause: error,
    });
  }
  const { id } = JSON.parse(readFileSync(join(folder, manifestName), 'utf8')) as TokenManifest;
  // Offer the tokens to other pods. Do not await the reply. If a peer has failed, the reply is delayed until the job
  // restarts.
  void askRank0('offerTokens', id, folder);
  const description = JSON.parse(readFileSync(join(folder, 'corpus.json'), 'utf8')) as Description;
  for (const row of description.skipped) dataScope().skip(row);
  const rows = new Uint32Array(new Uint8Array(readFileSync(join(folder, 'rows.bin'))).buffer);
  return { ...description, ...indexOf(rows, description), tokens: join(folder, 'tokens.bin') };
}

/**
 * Returns the folder of the token cache that holds the tokens of the files. Fills the folder first if necessary.
 *
 * The local cache key depends on file timestamps, which are cheap to check at every start. But timestamps differ
 * between pods. To share tokens, pods therefore use a separate id, which depends on the content of the files.
 */
async function openEntry(request: CorpusRequest, setup: EncoderSetup, bytes: number): Promise<string> {
  const { files, columns } = request;
  const { host } = dataScope();
  const progress = throttledProgress();
  const onRead = () => progress('reading');
  const digestOf = (versions: readonly string[]) =>
    createHash('sha256')
      .update(JSON.stringify([version, encodingVersion, descriptionVersion, manifestName, setup, columns, versions]))
      .digest('hex');
  const localFiles = files.filter(({ name }) => !isRemote(name));
  const versions = new Map(await mapFiles(files, async (file) => [file, await versionOf(file, onRead)] as const));
  const key = digestOf([...versions.values()]);
  const identify = async () => {
    // With `maxRows`, do not hash the files: that could take far longer than tokenizing their first rows.
    if (columns.maxRows !== undefined) return key;
    const portableVersionOf = async (file: DataFile) =>
      isRemote(file.name) ? versions.get(file)! : [basename(file.name), await hashFile(file, onRead)].join();
    return digestOf(await mapFiles(files, portableVersionOf));
  };

  const root = tokenCacheDirectory(host.env);
  const knownId = existsSync(join(root, key)) ? undefined : await identify();
  // Wait for rank 0 before locking the cache entry, since rank 0 may use the same cache and need the lock.
  if (knownId !== undefined) await whileWaiting(askRank0('awaitTokens', knownId));
  const fill = async (folder: string) => {
    const id = knownId ?? (await identify());
    if ((await whileWaiting(askRank0('fetchTokens', id, folder))) === undefined) {
      await tokenizeInto(folder, request, setup, bytes);
      await writeManifest(folder, id, onRead);
    }
    // Fail if a file changed during tokenization. A new timestamp alone is no proof, because mounting a volume with an
    // fsGroup also changes timestamps. So if a timestamp differs, compare the content.
    const isTouched = await mapFiles(localFiles, async (file) => (await versionOf(file)) !== versions.get(file));
    const touched = localFiles[isTouched.indexOf(true)];
    if (touched !== undefined && (await identify()) !== id)
      throw new DataUnavailableError(
        `${touched.name} changed while it was tokenized; keep it unchanged during a job`,
        {},
      );
  };
  let filledBytes = 0;
  const onWait = (other: string) => {
    const size = statSync(join(other, 'tokens.bin'), { throwIfNoEntry: false })?.size ?? 0;
    if (size !== filledBytes) onRead();
    filledBytes = size;
  };
  return await cachedFolder({ root, clock: host.clock }, key, fill, onWait);
}

async function tokenizeInto(folder: string, request: CorpusRequest, setup: EncoderSetup, bytes: number): Promise<void> {
  const { cores, availableBytes } = dataScope().host;
  const threads = Math.min(maxEncoderThreads(setup, cores, availableBytes()), Math.ceil(bytes / minCachedBytes));
  const pool = new EncoderPool(setup, threads);
  // Empty the files first, because a failed download may have left partial data in them.
  for (const name of entryFiles) writeFileSync(join(folder, name), '');
  const append = (tokens: Uint32Array, rows: Uint32Array) => {
    appendFileSync(join(folder, 'tokens.bin'), new Uint8Array(tokens.buffer));
    appendFileSync(join(folder, 'rows.bin'), new Uint8Array(rows.buffer));
  };
  try {
    writeFileSync(join(folder, 'corpus.json'), JSON.stringify(await tokenize(request, pool, 2 * threads, append)));
  } finally {
    await pool.close();
  }
}

/** Awaits an answer from the main thread. Reports progress meanwhile, so that the data timeout does not expire. */
async function whileWaiting<T>(answer: Promise<T>): Promise<T> {
  const { progress } = dataScope();
  const timer = setInterval(() => progress('waiting'), waitingIntervalMs);
  try {
    return await answer;
  } finally {
    clearInterval(timer);
  }
}

function throttledProgress(): DataScope['progress'] {
  const { progress, host } = dataScope();
  return throttled(progress, host.clock);
}

/**
 * Returns the file's size. If the size of a remote file cannot be read, this usually returns 0 instead of throwing. The
 * error then appears later, when the file is read.
 */
async function sizeOf(file: DataFile): Promise<number> {
  try {
    return await file.size();
  } catch (error) {
    if (error instanceof DataUnavailableError || !isRemote(file.name)) throw error;
    return 0;
  }
}

/**
 * Returns a string that changes whenever the file's content changes. The string contains the version that the storage
 * reports, such as a strong ETag. If there is no version, it contains a hash of the content.
 */
async function versionOf(file: DataFile, onRead?: () => void): Promise<string> {
  return [file.name, (await file.version?.()) ?? (await hashFile(file, onRead))].join();
}

async function hashFile(file: DataFile, onRead?: () => void): Promise<string> {
  const hash = createHash('sha256');
  for await (const chunk of file.stream()) {
    hash.update(chunk);
    onRead?.();
  }
  return hash.digest('hex');
}

async function loadIntoMemory(request: CorpusRequest): Promise<Corpus> {
  const encoder = new Encoder(request.tokenizer, request.settings);
  const tokens: Uint32Array[] = [];
  const rows: Uint32Array[] = [];
  let count = 0;
  const inline = { encode: async (each: Parameters<EncoderPool['encode']>[0]) => encodeRows(encoder, each) };
  const description = await tokenize(request, inline, 1, (moreTokens, moreRows) => {
    count += moreTokens.length;
    if (count > maxTokensInMemory)
      throw new ProgramError(
        'badData',
        `the text exceeds ${maxTokensInMemory} tokens; use the result of loadTokenizer`,
      );
    tokens.push(moreTokens);
    rows.push(moreRows);
  });
  const index = indexOf(joined(rows, ArrayBuffer), description);
  return { ...description, ...index, tokens: joined(tokens, SharedArrayBuffer) };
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

function indexOf(
  entries: Uint32Array,
  { numRows, formats }: Description,
): CorpusIndex & Pick<Corpus, 'rowHashes' | 'splitHashes' | 'promptHashes'> {
  const count = entries.length / indexFields;
  const field = (offset: number) => {
    const values = new Uint32Array(new SharedArrayBuffer(4 * count));
    for (let at = 0; at < count; at++) values[at] = entries[indexFields * at + offset]!;
    return values;
  };
  const ends = new Float64Array(new SharedArrayBuffer(8 * count));
  for (let at = 0; at < count; at++) ends[at] = (ends[at - 1] ?? 0) + entries[indexFields * at]!;
  const rowHashes = new Float64Array(new SharedArrayBuffer(8 * numRows));
  const splitHashes = new Float64Array(new SharedArrayBuffer(8 * numRows)).fill(Number.NaN);
  const hasPairs = formats.includes('preference');
  const promptHashes = new Float64Array(new SharedArrayBuffer(hasPairs ? 8 * numRows : 0)).fill(Number.NaN);
  const joinHalves = (at: number) => entries[at]! * 2 ** 32 + entries[at + 1]!;
  for (let at = 0; at < entries.length; at += indexFields) {
    const row = entries[at + 2]!;
    rowHashes[row] = joinHalves(at + 4);
    if (entries[at] === 0) continue;
    splitHashes[row] = joinHalves(at + 6) / 2 ** splitHashBits;
    if (hasPairs) promptHashes[row] = joinHalves(at + 8) / 2 ** splitHashBits;
  }
  return { ends, firstLabels: field(1), rows: field(2), kinds: field(3), rowHashes, splitHashes, promptHashes };
}

/** Reads, encodes and appends all rows in their order, with at most `maxPending` requests in flight. */
async function tokenize(
  { files, columns, tokenizer }: CorpusRequest,
  pool: Pick<EncoderPool, 'encode'>,
  maxPending: number,
  append: (tokens: Uint32Array, rows: Uint32Array) => void,
): Promise<Description> {
  const scope = dataScope();
  const skipped: SkippedSample[] = [];
  const skip = ({ file, position, message, hasAdvice }: SkippedSample) => {
    scope.skip({ file, position, message, hasAdvice });
    skipped.push({ file, position, message, hasAdvice });
  };
  // Report an unreadable row only after the rows before it are tokenized, so that errors appear in file order.
  const unreadable: SkippedSample[] = [];
  const skipLater = (row: SkippedSample) => {
    unreadable.push(row);
    if (unreadable.length > rowsPerRequest) unreadable.splice(0).forEach(skip);
  };
  type Queued = Row & { after: SkippedSample[]; firstOfFile: Row };
  const pending: { rows: Queued[]; format: TextFormat; ofFile: RowFormat; result: Promise<EncodeResult> }[] = [];
  let format: TextFormat | undefined;
  let hasChats: boolean | undefined;
  const specialPattern = sourceOf(tokenizer)?.specialPattern;
  const prompts = { plain: 0, templated: 0 };
  let batch: Queued[] = [];
  let checksum = 0;
  let done = 0;
  let numRows = 0;
  const formats = new Set<TextFormat>();
  const unused = new Set<string>();
  const remarks: Description['remarks'] = {};
  const progress = throttledProgress();
  const labels = new Map<string, number>();
  const labelIndexOf = (label: string) => {
    if (!labels.has(label)) labels.set(label, labels.size);
    if (labels.size <= maxClasses) return labels.get(label)!;
    const problem = `column ${columns.labels!.column} has more than ${maxClasses} distinct values`;
    throw new ProgramError('badData', `${problem}; set labelColumn to the column of the classes`);
  };

  const flush = async (keep: number) => {
    if (batch.length > 0) {
      if (mayBeChat(format!)) hasChats ??= await findChat(files, columns);
      const values = batch.map(({ value }) => value);
      const ofFile = { ...formatOfFile(batch[0]!, columns), hasChats };
      const result = pool.encode({ rows: values, format: format!, columns: ofFile });
      pending.push({ rows: batch, format: format!, ofFile, result });
      batch = [];
    }
    while (pending.length > keep) {
      const { rows, format: ofRows, ofFile, result } = pending.shift()!;
      const response = await result;
      if ('problem' in response) throw new ProgramError('badData', response.problem);
      const index: number[] = [];
      const encoded = response.rows.flatMap((each, at) => {
        const row = rows[at]!;
        const { after, file, position, value, firstOfFile } = row;
        after.forEach(skip);
        if (typeof each === 'string') {
          const missing = explainMissingColumn(value, firstOfFile.value, { ...ofFile, format: ofRows });
          skip(missing === undefined ? new SampleError(file, position, each) : withAdvice(row, missing));
          return [];
        }
        const label = ofRows === 'classification' ? labelOf(new Cells(value, ofFile), ofFile.labels!) : undefined;
        // Hash the class name instead of the class index, because a class's index differs between datasets.
        const hash = hashOf(each, label);
        if (label !== undefined) each.sequences[0]![each.sequences[0]!.length - 1]! += labelIndexOf(label);
        const prompt = mayBeChat(ofRows) && !hasChats ? new Cells(value, ofFile).peek('prompt') : undefined;
        if (typeof prompt === 'string') prompts[specialPattern?.test(prompt) ? 'templated' : 'plain'] += 1;
        for (const name of each.unused) if (unused.size < maxUnusedNames) unused.add(name);
        if (each.remark !== undefined) remarks[each.remark] = (remarks[each.remark] ?? 0) + 1;
        index.push(...indexEntries(each, numRows++, ofRows, hash));
        return each.sequences;
      });
      for (const tokens of encoded) checksum = crc32(tokens, crc32(String(tokens.length), checksum));
      append(joined(encoded, ArrayBuffer), Uint32Array.from(index));
      done += rows.length;
      progress(done);
    }
  };

  let batchBytes = 0;
  let rowsLeft = columns.maxRows ?? Infinity;
  const classLists = new Map<string, string[]>();
  const mapped = mappedColumnsOf(columns);
  const unseen = new Set(mapped);
  let firstRow: Row | undefined;
  const readFiles = async () => {
    for (const file of files) {
      let firstOfFile: Row | undefined;
      for await (const row of readRows(file, rowOptionsOf(columns, skipLater))) {
        const isFirst = firstOfFile === undefined;
        firstRow ??= row;
        if (isFirst && row.classNames)
          classLists.set(JSON.stringify(row.classNames), row.classNames.map(normalizedLabel));
        // Each column that the user named must be in the first row of each file. The exception is an optional column
        // such as `system`, which may first appear in a later row.
        for (const column of mapped) {
          if (Object.hasOwn(Object(row.value), column[1])) unseen.delete(column);
          else if (isFirst && !optionalColumns.includes(column[0]))
            throw missingColumn(column, file.name, namesOf(row));
        }
        let detected = format;
        try {
          if (isFirst) detected = detectFormat(row.value, columns);
        } catch (error) {
          if (error instanceof ProgramError) throw new ProgramError(error.code, `${row.file}: ${error.message}`);
          skipLater(new SampleError(row.file, row.position, error));
          continue;
        }
        if (detected === undefined) {
          skipLater(withAdvice(row, `the row ${explainColumns(new Cells(row.value, columns).names, columns)}`));
          continue;
        }
        // Each file starts a new batch, because the rows of a batch share their file's format.
        if (isFirst || batch.length >= rowsPerRequest || batchBytes >= minCachedBytes) {
          await flush(maxPending - 1);
          format = detected;
          formats.add(format);
          batchBytes = 0;
        }
        firstOfFile ??= row;
        batchBytes += row.bytes;
        batch.push({ ...row, after: unreadable.splice(0), firstOfFile });
        if (--rowsLeft === 0) return;
      }
    }
  };
  await readFiles();
  await flush(0);
  unreadable.forEach(skip);
  const advised = skipped.find(({ hasAdvice }) => hasAdvice);
  if (numRows === 0 && advised !== undefined) throw new ProgramError('badData', advised.message);
  if (format === undefined) throw emptyDataset(files);
  if (unseen.size > 0) throw missingColumn([...unseen][0]!, firstRow!.file, namesOf(firstRow!));
  checksum = crc32([...labels.keys()].join(), checksum);
  return {
    formats: [...formats],
    hasChats: hasChats === true,
    hasPlainPrompts: prompts.plain > 0 && prompts.plain >= prompts.templated,
    numRows,
    unused: [...unused],
    remarks,
    checksum,
    labels: [...labels.keys()],
    classLists: [...classLists.values()],
    skipped,
  };
}

const rowOptionsOf = (columns: RowFormat, skip: RowOptions['skip']): RowOptions => ({
  columns: columnsOf(columns),
  sampleBy: columns.sampleBy ?? 'line',
  labelColumn: labelColumnOf(columns),
  noColumnsError: (file, present) => {
    const absent = mappedColumnsOf(columns).find(([, name]) => !present.includes(name));
    if (absent !== undefined) return missingColumn(absent, file, present);
    return new ProgramError('badData', `${file} ${explainColumns(present, columns)}`);
  },
  skip,
});

function withAdvice({ file, position }: Row, explanation: string): SkippedSample {
  const { message } = new SampleError(file, position, explanation);
  return { file, position, message, hasAdvice: true };
}

/** Adapts `columns` to a row's file. A label that the file itself names is never corrupt. */
function formatOfFile({ isCsv, classNames }: Row, columns: RowFormat): RowFormat {
  const { labels } = columns;
  return { ...columns, isCsv, ...(labels && classNames && { labels: { ...labels, allowed: undefined } }) };
}

/** Whether any row of a corpus is rendered with the chat template. */
export const usesChatTemplate = ({ formats, hasChats }: Corpus) =>
  hasChats || formats.includes('messages') || formats.includes('alpaca');

const mayBeChat = (format: TextFormat) => format === 'prompt-completion' || format === 'preference';

/** Whether any prompt-completion or preference row is a chat. If so, all rows get the chat template. */
async function findChat(files: readonly DataFile[], columns: RowFormat): Promise<boolean> {
  // Ignore corrupt rows here. They are reported later, when they are tokenized.
  const options = rowOptionsOf(columns, () => {});
  let rowsLeft = columns.maxRows ?? Infinity;
  for (const file of files) {
    let format: TextFormat | undefined;
    for await (const { value, isCsv } of readRows(file, options)) {
      if (rowsLeft-- === 0) return false;
      try {
        format ??= detectFormat(value, columns);
        if (format === undefined) continue;
        const example = mayBeChat(format)
          ? exampleOf(new Cells(value, { ...columns, isCsv }), format, columns)
          : undefined;
        if ((example?.kind === 'preference' ? example.chosen : example)?.kind === 'chat') return true;
        // In a Parquet file, checking one usable row is enough, because all rows have the same columns and types.
        const isDecided = example === undefined || (example.kind !== 'untrained' && file.name.endsWith('.parquet'));
        if (isDecided && rowsLeft === Infinity) break;
      } catch {
        // The row is corrupt.
      }
    }
  }
  return false;
}

/** Returns the high and the low half of the row's entries in `rowHashes`, `splitHashes` and `promptHashes`. */
function hashOf({ sequences, splitHash, promptHash = 0 }: EncodedRow, label = ''): number[] {
  const hash = createHash('sha256').update(label);
  for (const tokens of sequences) hash.update(Uint32Array.of(tokens.length)).update(tokens);
  const digest = hash.digest();
  const halvesOf = (bits: number) => [Math.floor(bits / 2 ** 32), bits % 2 ** 32];
  const textHalves = [splitHash, promptHash].flatMap((fraction) => halvesOf(fraction * 2 ** splitHashBits));
  return [digest.readUInt32LE(0) >>> 11, digest.readUInt32LE(4), ...textHalves];
}

function indexEntries({ sequences, rejected }: EncodedRow, row: number, format: TextFormat, hash: number[]): number[] {
  const kind = format === 'text' ? sequenceKinds.text : sequenceKinds.answers;
  const kindAt = (at: number) => (at < sequences.length - rejected ? kind : sequenceKinds.rejected);
  return sequences.flatMap((tokens, at) => [tokens.length, firstLabelOf(tokens), row, kindAt(at), ...hash]);
}

/** The pairs of a standard column and the name that the option `columns` gives it. */
const mappedColumnsOf = ({ columns = {} }: RowFormat) =>
  Object.entries(columns).filter((each): each is [string, string] => Boolean(each[1]));

const namesOf = ({ value }: Row) => (isObject(value) ? Object.keys(value) : []);

function missingColumn([standard, name]: [string, string], file: string, present: readonly string[]): ProgramError {
  const advice = present.length > 0 ? `set it to one of ${textOf(present)}` : 'remove it, as the file has none';
  return new ProgramError('badData', `columns.${standard} is ${name}, but ${file} has no such column; ${advice}`);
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

import { ProgramError } from '../../errors/program-error.ts';
import { type DataFile } from '../files/files.ts';
import type { SkippedSample } from '../sample-error.ts';
import { dataScope, throttledProgress } from '../scope.ts';
import { Cells } from './cells.ts';
import { type CorpusRequest, type Description, joined } from './corpus-index.ts';
import { exampleOf, mayBeChat, type SourceOptions } from './documents.ts';
import type { EncodeResult, EncoderPool } from './encoder-pool.ts';
import { corruptRow, type FileRow, fileRows } from './file-rows.ts';
import { RowCounter } from './row-counter.ts';

const rowsPerRequest = 128;
/** A request to an encoder ends once its rows have this size. */
export const bytesPerRequest = 256 << 10;

/** Consecutive rows of one file. */
interface Batch {
  fileIndex: number;
  rows: FileRow[];
  bytes: number;
  /**
   * The unreadable rows that follow. They are reported after `rows`, so that errors appear in the order of the file.
   */
  unreadable: SkippedSample[];
}

/** Reads, encodes and appends all rows in their order, with at most `maxPending` requests in flight. */
export async function tokenize(
  { files, options }: CorpusRequest,
  pool: Pick<EncoderPool, 'encode'>,
  maxPending: number,
  append: (tokens: Uint32Array, index: Uint32Array) => void,
): Promise<Description> {
  const counter = new RowCounter(options, dataScope().skip);
  const progress = throttledProgress();
  const pending: { batch: Batch; encoded: Promise<EncodeResult> | undefined }[] = [];
  const appendOldest = async () => {
    const { batch, encoded } = pending.shift()!;
    const result = (await encoded) ?? { rows: [] };
    if ('problem' in result) throw new ProgramError('badData', result.problem);
    const tokens: Uint32Array[] = [];
    const index: Uint32Array[] = [];
    for (const [at, row] of result.rows.entries()) {
      if (typeof row === 'string') counter.skip(corruptRow(batch.rows[at]!, row));
      else {
        index.push(counter.add(row, batch.rows[at]!, batch.fileIndex));
        tokens.push(...row.sequences);
      }
    }
    for (const row of batch.unreadable) counter.skip(row);
    append(joined(tokens, ArrayBuffer), joined(index, ArrayBuffer));
    progress(counter.rowsRead);
  };

  let hasChats: boolean | undefined = options.layout?.hasChats || undefined;
  for await (const batch of batchesOf(files, options, counter)) {
    const rowFormat = batch.rows[0]?.rowFormat;
    if (rowFormat && mayBeChat(rowFormat.format)) hasChats ??= await findChat(files, options);
    const layout = { formats: [], hasChats: hasChats === true };
    const rows = batch.rows.map(({ value }) => value);
    pending.push({ batch, encoded: rowFormat && pool.encode({ rows, rowFormat: { ...rowFormat, layout } }) });
    if (pending.length >= maxPending) await appendOldest();
  }
  while (pending.length > 0) await appendOldest();
  return counter.describe(files, hasChats === true);
}

async function* batchesOf(files: readonly DataFile[], options: SourceOptions, counter: RowCounter) {
  let rowsLeft = options.maxRows ?? Infinity;
  for (const [fileIndex, file] of files.entries()) {
    const emptyBatch = (): Batch => ({ fileIndex, rows: [], bytes: 0, unreadable: [] });
    let batch = emptyBatch();
    const skipLater = (row: SkippedSample) => {
      // A file that has only corrupt rows must not be read to its end.
      if (batch.unreadable.push(row) > rowsPerRequest)
        for (const each of batch.unreadable.splice(0)) counter.skip(each);
    };
    for await (const row of fileRows(file, options, skipLater)) {
      if (batch.rows.length >= rowsPerRequest || batch.bytes >= bytesPerRequest || batch.unreadable.length > 0) {
        yield batch;
        batch = emptyBatch();
      }
      counter.see(row);
      batch.rows.push(row);
      batch.bytes += row.bytes;
      if (--rowsLeft === 0) break;
    }
    yield batch;
    if (rowsLeft === 0) return;
  }
}

/** Whether any prompt-completion or preference row is a chat. If so, all rows get the chat template. */
async function findChat(files: readonly DataFile[], options: SourceOptions): Promise<boolean> {
  let rowsLeft = options.maxRows ?? Infinity;
  for (const file of files) {
    for await (const { value, rowFormat } of fileRows(file, { ...options, appliesTemplate: false })) {
      if (rowsLeft-- === 0) return false;
      try {
        const example = mayBeChat(rowFormat.format) ? exampleOf(new Cells(value, rowFormat), rowFormat) : undefined;
        if ((example?.kind === 'preference' ? example.chosen : example)?.kind === 'chat') return true;
        // In a Parquet file, checking one usable row is enough, because all rows have the same columns and types.
        const isDecided = example === undefined || (example.kind !== 'untrained' && /\.parquet$/i.test(file.name));
        if (isDecided && rowsLeft === Infinity) break;
      } catch {
        // A corrupt row is reported when it is tokenized.
      }
    }
  }
  return false;
}

import type { RowGroup } from 'hyparquet';
import { ProgramError } from '../../errors/program-error.ts';
import { SampleError } from '../sample-error.ts';
import type { Block, LoadedBlock } from './block-reader.ts';
import { type DataFile, readRange } from './files.ts';
import { type DecodeLimits, decodeParquet, type Footer, type RowGroupTask } from './parquet-decoder.ts';

const MiB = 1 << 20;
const maxRowGroupBytes = 512 * MiB;
const maxFooterBytes = 32 * MiB;
/** The estimated memory of one decoded value. It can far exceed the value's size in the compact Parquet encoding. */
const bytesPerValue = 32;

/** Reads the metadata of a Parquet file. Throws SampleError if the file is corrupt. */
export async function readFooter(file: DataFile, selected?: readonly string[]): Promise<Footer> {
  const sizeBytes = await file.size();
  try {
    const bytes = await footerBytes(file, sizeBytes);
    const memoryBytes = Math.min(1024 * MiB, 128 * MiB + 64 * bytes.length);
    const limits = { memoryBytes, cpuMs: 2000 + bytes.length / 500, resultBytes: memoryBytes / 4 };
    const [footer] = (await decodeParquet({ task: { kind: 'footer', sizeBytes, bytes, selected }, limits })) as [
      Footer,
    ];
    const { columns, allColumns, metadata } = footer;
    const missing = [...new Set(columns).difference(new Set(allColumns))];
    if (missing.length > 0) {
      const problem = `${file.name} has no column ${missing.join(', ')}`;
      throw new ProgramError('badData', `${problem}; it has ${allColumns.join(', ')}`);
    }
    if (metadata.row_groups.reduce((sum, { num_rows }) => sum + num_rows, 0n) !== metadata.num_rows)
      throw new Error('the row counts are inconsistent');
    for (const group of metadata.row_groups) checkRowGroup(group, sizeBytes);
    return footer;
  } catch (error) {
    if (error instanceof ProgramError) throw error;
    throw new SampleError(file.name, `footer before byte ${sizeBytes}`, error);
  }
}

/** Reads the footer of a Parquet file: the metadata, the length of the metadata, and the magic bytes `PAR1`. */
async function footerBytes(file: DataFile, sizeBytes: number): Promise<Uint8Array> {
  const tail = Buffer.from((await readRange(file, Math.max(0, sizeBytes - 4096), sizeBytes)).buffer);
  if (tail.length < 12 || tail.toString('latin1', tail.length - 4) !== 'PAR1')
    throw new Error('it is truncated or not a Parquet file');
  const length = tail.readUInt32LE(tail.length - 8) + 8;
  if (length > Math.min(sizeBytes, maxFooterBytes)) throw new Error(`it declares a footer of ${length} bytes`);
  return length <= tail.length ? tail.subarray(-length) : await readRange(file, sizeBytes - length, sizeBytes);
}

/** Throws if a size is negative or missing, or if the column chunks do not fit into the file. */
function checkRowGroup(group: RowGroup, fileBytes: number): void {
  const sizes = group.columns.flatMap(({ meta_data: chunk }) => [
    chunk?.num_values,
    chunk?.total_compressed_size,
    chunk?.total_uncompressed_size,
  ]);
  if (![group.num_rows, ...sizes].every((size) => typeof size === 'bigint' && size >= 0n))
    throw new Error('the metadata has an invalid size');
  const isInFile = rangesOf(group).every(({ start, end }) => start >= 0 && end <= fileBytes);
  if (!isInFile || total(group, 'total_compressed_size') > fileBytes)
    throw new Error('the metadata refers to more bytes than the file has');
}

function total({ columns }: RowGroup, field: 'num_values' | 'total_compressed_size' | 'total_uncompressed_size') {
  return columns.reduce((sum, { meta_data }) => sum + Number(meta_data?.[field]), 0);
}

export function* rowGroups(file: DataFile, footer: Footer | undefined): Generator<Block> {
  if (footer === undefined) return;
  let rowsBefore = 0;
  for (const group of footer.metadata.row_groups) {
    const first = rowsBefore;
    const numSamples = Number(group.num_rows);
    const storedBytes = total(group, 'total_compressed_size');
    const sizeBytes = Math.max(storedBytes, total(group, 'total_uncompressed_size'));
    const decodedBytes = sizeBytes + bytesPerValue * (total(group, 'num_values') + numSamples);
    if (decodedBytes > maxRowGroupBytes) {
      const problem = `${file.name} has a row group that decodes to more than ${maxRowGroupBytes / MiB} MiB`;
      const rewrite =
        "pyarrow.parquet.write_table(pyarrow.parquet.read_table(FILE), 'new.parquet', row_group_size=100)";
      const advice = `select fewer columns, or download the file if it is on the Hub, and write it with a smaller row_group_size: ${rewrite}`;
      throw new ProgramError('badData', `${problem}; ${advice}`);
    }
    const read = async (): Promise<LoadedBlock> => {
      const ranges: RowGroupTask['ranges'] = [];
      for (const { start, end } of rangesOf(group)) ranges.push({ start, bytes: await readRange(file, start, end) });
      const metadata = { ...footer.metadata, row_groups: [group], num_rows: group.num_rows };
      const task = { ...footer, kind: 'rowGroup', metadata, ranges } as const;
      const rows = await decodeParquet({ task, limits: limitsOf(storedBytes, decodedBytes) });
      if (rows.length !== numSamples) throw new Error(`its row group has ${rows.length} of ${numSamples} rows`);
      return (offset) => ({ file: file.name, position: `row ${first + offset}`, value: copyOf(rows[offset]) });
    };
    if (numSamples > 0) yield { file: file.name, first, numSamples, sizeBytes, read };
    rowsBefore += numSamples;
  }
}

/** The limits for decoding a row group. `decodedBytes` is capped for the memory limit, since a file can forge it. */
function limitsOf(storedBytes: number, decodedBytes: number): DecodeLimits {
  return {
    memoryBytes: 256 * MiB + 4 * storedBytes + Math.min(4 * decodedBytes, 1024 * MiB),
    cpuMs: 2000 + decodedBytes / 1000,
    resultBytes: maxRowGroupBytes + storedBytes,
  };
}

/** The byte ranges of a row group's column chunks. Adjacent ranges are merged. */
function rangesOf({ columns }: RowGroup): { start: number; end: number }[] {
  const ranges: { start: number; end: number }[] = [];
  for (const { meta_data } of columns) {
    const start = Number(meta_data?.dictionary_page_offset || meta_data?.data_page_offset);
    const end = start + Number(meta_data?.total_compressed_size);
    const last = ranges.at(-1);
    if (last?.end === start) last.end = end;
    else ranges.push({ start, end });
  }
  return ranges;
}

/**
 * Deep-copies a decoded value. Byte arrays are copied because postMessage would clone the whole buffer behind a view. A
 * bigint becomes a number if it is a safe integer.
 */
function copyOf(value: unknown): unknown {
  if (typeof value === 'bigint') return Number.isSafeInteger(Number(value)) ? Number(value) : value;
  if (typeof value !== 'object' || value === null || value instanceof Date) return value;
  if (value instanceof Uint8Array) return new Uint8Array(value);
  if (Symbol.iterator in value) return Array.from(value as Iterable<unknown>, copyOf);
  return Object.fromEntries(Object.entries(value).map(([name, field]) => [name, copyOf(field)]));
}

/** The classes of a column, unless they are only numbered: `ClassLabel(num_classes=2)` names its classes 0 and 1. */
export function namedClassesOf({ classNames }: Footer, column: string): string[] | undefined {
  const listed = classNames.get(column);
  return listed?.every((name, at) => name === String(at)) ? undefined : listed;
}

import { type AsyncBuffer, type FileMetaData, parquetMetadataAsync, parquetSchema, type RowGroup } from 'hyparquet';
import { ProgramError } from '../../program/program-error.ts';
import { SampleError } from '../sample-error.ts';
import { dataScope } from '../scope.ts';
import type { Block, LoadedBlock } from './block-reader.ts';
import { type DataFile, readRange } from './files.ts';
import { type DecodeRequest, decodeRowGroup } from './parquet-decoder.ts';

/** The metadata of a Parquet file, reduced to what reading `columns` needs. */
export interface Footer {
  sizeBytes: number;
  columns: string[];
  metadata: FileMetaData;
}

const maxRowGroupBytes = 512 << 20;

/** Returns undefined if the file is corrupt and may be skipped. */
export async function readFooter(file: DataFile, selected?: readonly string[]): Promise<Footer | undefined> {
  const sizeBytes = await file.size();
  try {
    const metadata = await parquetMetadataAsync(bufferOf(file, sizeBytes), { initialFetchSize: 4096 });
    const all = parquetSchema(metadata).children.map(({ element }) => element.name);
    const columns = [...(selected ?? all)];
    const missing = columns.filter((name) => !all.includes(name));
    if (missing.length > 0)
      throw new ProgramError('badBatch', `${file.name} has no column ${missing.join(', ')}; it has ${all.join(', ')}`);
    delete metadata.key_value_metadata;
    for (const group of metadata.row_groups) {
      group.columns = group.columns.filter(({ meta_data }) => columns.includes(meta_data?.path_in_schema[0] ?? ''));
      for (const { meta_data } of group.columns) delete meta_data?.statistics;
    }
    if (metadata.row_groups.reduce((sum, { num_rows }) => sum + num_rows, 0n) !== metadata.num_rows)
      throw new Error('the row counts are inconsistent');
    return { sizeBytes, columns, metadata };
  } catch (error) {
    if (error instanceof ProgramError) throw error;
    dataScope().skip(new SampleError(file.name, `footer before byte ${sizeBytes}`, error));
    return undefined;
  }
}

export function* rowGroups(file: DataFile, footer: Footer | undefined): Generator<Block> {
  if (footer === undefined) return;
  let rowsBefore = 0;
  for (const group of footer.metadata.row_groups) {
    const [first, numSamples] = [rowsBefore, Number(group.num_rows)];
    const sizeBytes = group.columns.reduce((sum, { meta_data }) => sum + Number(meta_data?.total_uncompressed_size), 0);
    if (sizeBytes > maxRowGroupBytes) {
      const problem = `${file.name} has a row group of more than ${maxRowGroupBytes >> 20} MiB`;
      throw new ProgramError('badBatch', `${problem}; select fewer columns, or write it with a smaller row_group_size`);
    }
    const read = async (): Promise<LoadedBlock> => {
      const buffer = bufferOf(file, footer.sizeBytes);
      const ranges: DecodeRequest['ranges'] = [];
      for (const { start, end } of rangesOf(group)) ranges.push({ start, bytes: await buffer.slice(start, end) });
      const metadata = { ...footer.metadata, row_groups: [group], num_rows: group.num_rows };
      const rows = await decodeRowGroup({ ...footer, metadata, ranges });
      if (rows.length !== numSamples) throw new Error(`its row group has ${rows.length} of ${numSamples} rows`);
      return (offset) => ({ file: file.name, position: `row ${first + offset}`, value: copyOf(rows[offset]) });
    };
    if (numSamples > 0) yield { file: file.name, first, numSamples, sizeBytes, read };
    rowsBefore += numSamples;
  }
}

/** The byte ranges of the column chunks, with adjacent ones merged. */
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

function bufferOf(file: DataFile, byteLength: number): AsyncBuffer {
  const slice = async (start: number, end = byteLength) => {
    if (!(start >= 0 && end <= byteLength && end - start <= 2 * maxRowGroupBytes))
      throw new Error(`the metadata refers to the invalid range of bytes ${start} to ${end}`);
    return (await readRange(file, start, end)).buffer;
  };
  return { byteLength, slice };
}

/** Copies bytes out of their page, which would otherwise be cloned with them, and converts int64 if that is exact. */
function copyOf(value: unknown): unknown {
  if (typeof value === 'bigint') return Number.isSafeInteger(Number(value)) ? Number(value) : value;
  if (typeof value !== 'object' || value === null || value instanceof Date) return value;
  if (value instanceof Uint8Array) return new Uint8Array(value);
  if (Symbol.iterator in value) return Array.from(value as Iterable<unknown>, copyOf);
  return Object.fromEntries(Object.entries(value).map(([name, field]) => [name, copyOf(field)]));
}

import type { IndexedDataset } from '../../program/define.ts';
import { type DataFiles, emptyDataset, type FileOptions, mapFiles, openFiles } from '../files/files.ts';
import { SampleError } from '../sample-error.ts';
import { rejectUnknownOptions } from '../samples.ts';
import { dataScope, sharedAcrossThreads } from '../scope.ts';
import { refusingGaps } from './parquet-nulls.ts';
import { checkMap, type MapFunction, ShardedDataset, warnOfBrokenShards } from './sharded-dataset.ts';

export interface ParquetDatasetOptions<Row> extends FileOptions {
  /** Converts a row, keyed by column name. Binary values are Uint8Arrays. int64 is a number, or a bigint above 2^53. */
  map: MapFunction<Row>;
  /** The columns to read. Default: all. */
  columns?: readonly string[];
  /**
   * With `error`, the default, a missing value is `undefined`, and a row is corrupt if `map` lets that value into its
   * sample. With `zero`, a missing value is `null`, which JavaScript takes for 0.
   */
  missing?: 'error' | 'zero';
}

/**
 * Streams Parquet files, like Hugging Face's `load_dataset('parquet', streaming=True).map(…)` for PyTorch. Hayate
 * shuffles the data every epoch, and each rank reads only its share of the row groups.
 * @throws ProgramError if a file or a column is missing, a row group exceeds 512 MiB, or there are no rows
 * @example
 * const data = () =>
 *   parquetDataset('/data/train-*.parquet', {
 *     map: (row: { input: number[]; label: number }) => ({
 *       x: Float32Array.from(row.input),
 *       y: Int32Array.of(row.label),
 *     }),
 *   });
 */
export async function parquetDataset<Row = Record<string, unknown>>(
  dataFiles: DataFiles,
  options: ParquetDatasetOptions<Row>,
): Promise<IndexedDataset> {
  checkMap('parquetDataset', options);
  rejectUnknownOptions('parquetDataset', options, ['map', 'columns', 'missing', 'headers']);
  const files = await openFiles(dataFiles, /\.parquet$/i, options);
  const { readFooter, rowGroups } = await import('../files/row-groups.ts');
  const skipFile = (error: unknown): undefined => {
    if (!(error instanceof SampleError)) throw error;
    dataScope().skip(error);
  };
  const footers = await sharedAcrossThreads(JSON.stringify(['parquetDataset', dataFiles, options.columns]), () =>
    mapFiles(files, (file) => readFooter(file, options.columns).catch(skipFile)),
  );
  warnOfBrokenShards(files.filter((_, at) => footers[at] === undefined).map(({ name }) => name));
  const blocks = files.flatMap((file, at) => [...rowGroups(file, footers[at])]);
  if (blocks.length === 0) throw emptyDataset(files);
  const map = options.map as MapFunction<unknown>;
  return new ShardedDataset(blocks, options.missing === 'zero' ? map : refusingGaps(map));
}

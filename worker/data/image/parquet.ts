import { hash } from 'node:crypto';
import { appendFileSync, closeSync, existsSync, openSync, readFileSync, readSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { isObject } from '@hayate/crds/object-meta.ts';
import { version } from '@hayate/crds/version.ts';
import { ProgramError, quotationOf } from '../../errors/program-error.ts';
import { confine, OutsideFolderError, readConfined } from '../../io/local-files.ts';
import { splitHashOf } from '../content-split.ts';
import { cachedFolder, failedToCache, tokenCacheDirectory } from '../files/cache.ts';
import { type DataFile, isRemote, mapFiles, versionOf } from '../files/files.ts';
import { unboxed } from '../files/python-values.ts';
import { type Row, readRows } from '../files/rows.ts';
import { normalizedLabel } from '../labels/class-names.ts';
import { emptyTable, type LabelTable, labelIdOf } from '../labels/label-table.ts';
import { SampleError, type SkippedSample } from '../sample-error.ts';
import { dataScope, throttledProgress } from '../scope.ts';
import { maxImageFileBytes } from './folder.ts';

export interface ImageColumns {
  imageColumn: string;
  labelColumn: string;
  /** The lists of classes that the files name for their label column. */
  classLists: string[][];
}

/**
 * Finds the columns of Parquet files that `datasets` has written.
 * @throws ProgramError if a column is missing, or if several columns could be meant
 */
export async function findImageColumns(
  files: readonly DataFile[],
  given: Record<'imageColumn' | 'labelColumn', string | undefined>,
): Promise<ImageColumns> {
  const [{ namedClassesOf, readFooter }, { parquetSchema }] = await Promise.all([
    import('../files/row-groups.ts'),
    import('hyparquet'),
  ]);
  const footers = await mapFiles(files, (file) => readFooter(file));
  const { metadata, allColumns, classNames } = footers[0]!;
  const only = (parameter: keyof typeof given, what: string, candidates: readonly string[]) => {
    if (candidates.length === 1) return candidates[0]!;
    const lines = candidates.map((name) => `${parameter}: ${name}`).join(', or ');
    const problem = `${files[0]!.name} has ${candidates.length === 0 ? 'no column' : 'several columns'} of ${what}`;
    const advice = candidates.length === 0 ? `${parameter} to one of ${allColumns.join(', ')}` : lines;
    throw new ProgramError('badData', `${problem}; set ${advice}`);
  };
  const imageColumns = parquetSchema(metadata)
    .children.filter(
      ({ children }) =>
        children
          .map(({ element }) => element.name)
          .toSorted()
          .join() === 'bytes,path',
    )
    .map(({ element }) => element.name);
  const usualLabels = allColumns.filter((name) => /^labels?$/.test(name));
  const imageColumn = given.imageColumn ?? only('imageColumn', 'images', imageColumns);
  const labelColumns = usualLabels.length > 0 ? usualLabels : [...classNames.keys()];
  const labelColumn = given.labelColumn ?? only('labelColumn', 'classes', labelColumns);
  const classLists = footers.flatMap((footer, at) => {
    const missing = [imageColumn, labelColumn].find((name) => !footer.allColumns.includes(name));
    if (missing !== undefined)
      throw new ProgramError(
        'badData',
        `${files[at]!.name} has no column ${missing}; it has ${footer.allColumns.join(', ')}`,
      );
    const names = namedClassesOf(footer, labelColumn);
    return names === undefined ? [] : [names.map(normalizedLabel)];
  });
  return { imageColumn, labelColumn, classLists };
}

/** What the cache keeps of each row, as float64 in this order. */
const fields = ['endByte', 'label', 'splitHash', 'file', 'row', 'isPath'] as const;

/** Unpacked Parquet files. It can be posted to other threads, which then share `index`. */
export interface ImageTable extends LabelTable {
  skipped: SkippedSample[];
  fileNames: string[];
  folder: string;
  index: Float64Array;
}

function fieldOf({ index }: Pick<ImageTable, 'index'>, row: number, field: (typeof fields)[number]): number {
  return index[row * fields.length + fields.indexOf(field)]!;
}

/**
 * Copies the encoded images into one file of the local cache. Published datasets are often sorted by class, so training
 * needs to read any row at any time, which Parquet does not allow.
 */
export async function unpackImages(files: readonly DataFile[], columns: ImageColumns): Promise<ImageTable> {
  const { imageColumn, labelColumn } = columns;
  const { host } = dataScope();
  const progress = throttledProgress();
  const onRead = () => progress('reading');
  const versions = await mapFiles(files, (file) => versionOf(file, onRead));
  const key = hash('sha256', JSON.stringify([version, fields, imageColumn, labelColumn, versions]));
  const cache = { root: tokenCacheDirectory(host.env), clock: host.clock };
  const folder = await cachedFolder(cache, key, (partial) => writeTable(partial, files, columns, onRead), onRead).catch(
    failedToCache(`the images of ${files[0]!.name}`, 'the Parquet files'),
  );
  const stored = readFileSync(path.join(folder, 'index.bin'));
  const index = new Float64Array(new SharedArrayBuffer(stored.length));
  new Uint8Array(index.buffer).set(stored);
  const { labels, skipped } = JSON.parse(readFileSync(path.join(folder, 'table.json'), 'utf8')) as ImageTable;
  const table = emptyTable(index.length / fields.length, labels, columns.classLists);
  for (const row of table.labelIds.keys()) {
    table.labelIds[row] = fieldOf({ index }, row, 'label');
    table.splitHashes[row] = fieldOf({ index }, row, 'splitHash');
  }
  return { ...table, skipped, fileNames: files.map(({ name }) => name), folder, index };
}

async function writeTable(
  folder: string,
  files: readonly DataFile[],
  columns: ImageColumns,
  onRead: () => void,
): Promise<void> {
  const { imageColumn, labelColumn } = columns;
  const labels = new Map<string, number>();
  const skipped: SkippedSample[] = [];
  const skip = ({ file, position, message }: SampleError) => void skipped.push({ file, position, message });
  const options = { columns: [imageColumn, labelColumn], labelColumn, sampleBy: 'line', skip } as const;
  const index: number[] = [];
  const images = openSync(path.join(folder, 'images.bin'), 'w');
  let endByte = 0;
  try {
    for (const [at, file] of files.entries()) {
      for await (const row of readRows(file, options)) {
        onRead();
        const image = imageOf(row, imageColumn);
        const label = labelOf(row, labelColumn);
        const skipRow = (problem: string) => skip(new SampleError(row.file, row.position, problem));
        if (image === undefined || label === undefined) {
          skipRow(`column ${image === undefined ? imageColumn : labelColumn} is empty`);
          continue;
        }
        if (image.length > maxImageFileBytes) {
          skipRow(`the image exceeds ${maxImageFileBytes >> 20} MiB`);
          continue;
        }
        appendFileSync(images, image);
        endByte += Buffer.byteLength(image);
        index.push(
          endByte,
          labelIdOf(labels, label),
          splitHashOf(image),
          at,
          row.index,
          Number(typeof image === 'string'),
        );
      }
    }
  } finally {
    closeSync(images);
  }
  writeFileSync(path.join(folder, 'index.bin'), Float64Array.from(index));
  writeFileSync(path.join(folder, 'table.json'), JSON.stringify({ labels: [...labels.keys()], skipped }));
}

function labelOf({ file, position, value }: Row, column: string): string | undefined {
  const label = unboxed((value as Record<string, unknown>)[column]) ?? '';
  const isWhole = typeof label === 'number' && Number.isInteger(label);
  if (isWhole || typeof label === 'string' || typeof label === 'boolean')
    return normalizedLabel(String(label)) || undefined;
  if (Number.isNaN(label)) return undefined;
  const problem = `column ${column} of ${file} has neither a name nor a whole number in ${position}${quotationOf(label)}, but an image has one class`;
  throw new ProgramError('badData', `${problem}; set labelColumn to a column of names or whole numbers`);
}

const embedding = "with_format('arrow').map(datasets.table.embed_table_storage, batched=True).to_parquet(FILE)";

/** Returns the encoded image, or the path of its file, which is all that `to_parquet` saves of a folder of images. */
function imageOf({ file, position, value }: Row, column: string): Uint8Array | string | undefined {
  const cell = (value as Record<string, unknown>)[column];
  if (cell === null || cell instanceof Uint8Array) return cell ?? undefined;
  if (!isObject(cell))
    throw new ProgramError('badData', `column ${column} of ${file} has no image in ${position}; correct imageColumn`);
  if (cell['bytes'] instanceof Uint8Array) return cell['bytes'];
  const named = cell['path'];
  if (typeof named !== 'string') return undefined;
  const target = path.resolve(path.dirname(file), named);
  if (!isRemote(file) && existsSync(target) && isBeside(target, file)) return named;
  const problem = `${file} has only the paths of its images, and that of ${position}${quotationOf(named)} is not a file below its own folder`;
  throw new ProgramError('badData', `${problem}; save the images in it, with dataset.${embedding}`);
}

function isBeside(image: string, file: string): boolean {
  try {
    confine(image, path.dirname(file));
    return true;
  } catch (error) {
    if (error instanceof OutsideFolderError) return false;
    throw error;
  }
}

export function locateImage(table: ImageTable, row: number): { file: string; row: number } {
  return { file: table.fileNames[fieldOf(table, row, 'file')]!, row: fieldOf(table, row, 'row') };
}

export function placeOf(table: ImageTable, row: number): { file: string; position: string } {
  const place = locateImage(table, row);
  return { file: place.file, position: `row ${place.row}` };
}

/** Returns the encoded image of a row. */
export function readImage(table: ImageTable, row: number): Buffer {
  const startByte = row === 0 ? 0 : fieldOf(table, row - 1, 'endByte');
  const bytes = Buffer.alloc(fieldOf(table, row, 'endByte') - startByte);
  const images = openSync(path.join(table.folder, 'images.bin'), 'r');
  try {
    readSync(images, bytes, 0, bytes.length, startByte);
  } finally {
    closeSync(images);
  }
  if (fieldOf(table, row, 'isPath') === 0) return bytes;
  const folder = path.dirname(placeOf(table, row).file);
  return readConfined(path.resolve(folder, bytes.toString()), maxImageFileBytes, folder);
}

import { statSync } from 'node:fs';
import { includesHash, sortedHashes } from '../data/content-split.ts';
import { describeClasses } from '../data/dataset-info.ts';
import { type FileRole, isRemote, openFiles } from '../data/files/files.ts';
import { deepGrayWarning, loadImage } from '../data/image/folder.ts';
import { hasOnlyParquet } from '../data/image/listing.ts';
import { fieldOf, findImageColumns, type ImageTable, placeOf, readImage, unpackImages } from '../data/image/parquet.ts';
import { applyTransforms } from '../data/image/pipeline.ts';
import { distinctNames } from '../data/labels/class-names.ts';
import { checksumOf, nameOf, registerInput } from '../data/opened-inputs.ts';
import { addSummary, dataScope, sharedAcrossThreads } from '../data/scope.ts';
import { ProgramError, textOf } from '../errors/program-error.ts';
import { formatCount } from '../format.ts';
import type { IndexedDataset } from '../program/define.ts';
import type { Transform } from '../program/pixels.ts';
import { mapLabels } from './class-labels.ts';
import { recordClassSizes, type Split, splitData } from './fine-tuning.ts';
import type { Labels } from './text.ts';
import { classesOfLabels } from './text-classes.ts';

type Parameters = globalThis.Parameters<typeof splitData>[0] & {
  data: string;
  validationData?: string | undefined;
  classes?: string[] | undefined;
  imageColumn?: string | undefined;
  labelColumn?: string | undefined;
};

/** Whether a location stands for Parquet files, and not for a folder with one subdirectory per class. */
export function isParquet(location: string): boolean {
  if (isRemote(location)) return true;
  const stats = statSync(location, { throwIfNoEntry: false });
  if (!stats?.isDirectory()) return /\.parquet$/i.test(location) || (stats === undefined && /[*?[{]/.test(location));
  try {
    return sharedAcrossThreads(`whether ${location} has Parquet files`, () => hasOnlyParquet(location));
  } catch {
    // Opening it as a folder of images reports the error with advice.
    return false;
  }
}

async function openSource(split: Split, parameters: Parameters) {
  const { data, validationData = data, imageColumn, labelColumn } = parameters;
  const open = (location: string, role: FileRole) => openFiles(location, /\.parquet$/i, {}, role);
  const hasValidationFiles = validationData !== data && isParquet(validationData);
  const heldOut = hasValidationFiles ? await open(validationData, { isValidation: true }) : [];
  const location = split === 'training' ? data : validationData;
  const files =
    split === 'validation' && hasValidationFiles
      ? heldOut
      : await open(data, { heldOut: heldOut.map(({ name }) => name) });
  const columns = await sharedAcrossThreads(`columns of the ${split} images in ${location}`, () =>
    findImageColumns(files, { imageColumn, labelColumn }),
  );
  const unpack = async () =>
    await sharedAcrossThreads(`${split} images in ${location}`, () => unpackImages(files, columns));
  return { ...columns, location, unpack };
}

const fieldsOf = (table: ImageTable, field: 'label' | 'splitHash') =>
  Float64Array.from({ length: table.numRows }, (_, row) => fieldOf(table, row, field));

/** The labels of the training data. The rows are not read if every file names its classes. */
async function trainingLabels(parameters: Parameters): Promise<Labels & { labelColumn: string }> {
  const { classLists, labelColumn, unpack } = await openSource('training', parameters);
  const lists = classLists.filter((list) => list !== undefined);
  const declared = distinctNames(lists.flat());
  const rows = new Map<string, number>();
  if (lists.length === classLists.length) return { found: declared, rows, declared, lists, labelColumn };
  const table = await unpack();
  for (const code of fieldsOf(table, 'label')) rows.set(table.labels[code]!, (rows.get(table.labels[code]!) ?? 0) + 1);
  return { found: distinctNames(table.labels), rows, declared, lists, labelColumn };
}

/** @param known the classes of the base model */
export async function parquetClasses(parameters: Parameters, known: string[]): Promise<string[]> {
  const labels = await trainingLabels(parameters);
  return classesOfLabels(labels, { column: `column ${labels.labelColumn}`, known, isCut: false });
}

export async function parquetImages(
  split: Split,
  parameters: Parameters,
  classes: readonly string[],
  transforms: readonly Transform[],
): Promise<IndexedDataset> {
  const isSeparate = split === 'validation' && parameters.validationData !== undefined;
  const source = await openSource(isSeparate ? 'validation' : 'training', parameters);
  const table = await source.unpack();
  for (const row of table.skipped) dataScope().skip(row);
  const name = `${split} data`;
  const classLists = source.classLists.filter((list) => list !== undefined);
  // If training has a folder, its labels are names, and a validation file must have names too.
  const trained = isParquet(parameters.data)
    ? await trainingLabels(parameters)
    : { found: classes, declared: [], lists: [] };
  const { classOf, doubts } = mapLabels({
    classes,
    areClassesGiven: parameters.classes !== undefined,
    source: { labels: table.labels, classLists },
    written: { ...trained, lists: [...trained.lists, ...classLists] },
    name,
    labelColumn: source.labelColumn,
    isCut: false,
  });
  const labelAt = (row: number) => classOf[fieldOf(table, row, 'label')]!;
  const hashes = fieldsOf(table, 'splitHash').map((hash, row) => (labelAt(row) < 0 ? Number.NaN : hash));
  const labelled = Uint32Array.from(hashes.keys()).filter((row) => labelAt(row) >= 0);
  if (labelled.length === 0)
    throw new ProgramError('badData', `no image of ${source.location} has a label; use a split that has labels`);
  const splitOf = isSeparate ? () => split : splitImages(parameters, hashes, labelled, labelAt);
  const rows = labelled.filter((row) => splitOf(hashes[row]!) === split);

  const classSizes = classes.map(() => 0);
  for (const row of rows) classSizes[labelAt(row)]! += 1;
  const present = classes.filter((_, at) => classSizes[at]! > 0);
  if (split === 'training' && present.length < 2 && parameters.classes === undefined)
    throw new ProgramError(
      'badData',
      `all images of ${source.location} have the class ${textOf(present[0])}; add the other files`,
    );
  const repeated = isSeparate ? await countTrained(parameters, rows, hashes) : 0;
  const dropped = table.numRows - labelled.length;
  const message = [
    `${name}: ${formatCount(rows.length, 'image')} from column ${source.imageColumn} of ${nameOf(source.location)}`,
    describeClasses(classes, classSizes),
    ...(dropped > 0 && (isSeparate || split === 'training')
      ? [`${formatCount(dropped, 'row')} with the label -1 dropped`]
      : []),
  ].join('; ');
  if (repeated > 0)
    doubts.push(`${formatCount(repeated, 'image')} also in the training data, so the metrics may look too good`);
  const deepGray = await sharedAcrossThreads(`depth of the ${split} images`, () =>
    deepGrayWarning(rows.length, (at) => ({
      name: placeOf(table, rows[at]!).position,
      read: () => readImage(table, rows[at]!),
    })),
  );
  if (deepGray !== undefined) doubts.push(deepGray);
  addSummary(message, doubts.length > 0 ? `${name}: ${doubts.join('; ')}` : undefined);
  recordClassSizes(split, classes, classSizes);
  registerInput('rows', () => [
    checksumOf(Float64Array.from(rows, (row) => hashes[row]!)),
    checksumOf(Int32Array.from(rows, labelAt)),
  ]);

  const getItem: IndexedDataset['getItem'] = async (index, random) => {
    const row = rows[index]!;
    const decode = () => applyTransforms(readImage(table, row), transforms, random);
    return { x: await loadImage(placeOf(table, row), transforms, decode), y: Int32Array.of(labelAt(row)) };
  };
  return { numSamples: rows.length, getItem, classes };
}

function splitImages(
  parameters: Parameters,
  hashes: Float64Array,
  rows: Uint32Array,
  labelAt: (row: number) => number,
) {
  const highest = new Map<number, number>();
  for (const row of rows) highest.set(labelAt(row), Math.max(highest.get(labelAt(row)) ?? 0, hashes[row]!));
  return splitData(parameters, 'image', parameters.data, () => [hashes], [...highest.values()]).splitOf;
}

/** Counts the validation images of which the training files have an exact copy. */
async function countTrained(parameters: Parameters, rows: Uint32Array, hashes: Float64Array): Promise<number> {
  if (!isParquet(parameters.data)) return 0;
  const table = await (await openSource('training', parameters)).unpack();
  const trained = sharedAcrossThreads('hashes of the trained images', () =>
    sortedHashes([fieldsOf(table, 'splitHash')]),
  );
  return rows.filter((row) => includesHash(trained, hashes[row]!)).length;
}

import { existsSync, statSync } from 'node:fs';
import { dirname, isAbsolute, join, relative } from 'node:path';
import { splitHashOf } from '../data/content-split.ts';
import { type FileRole, isRemote, listOfFiles, openFiles } from '../data/files/files.ts';
import { namesHeldOutSplit, refuseSplitsAsClasses } from '../data/files/named-splits.ts';
import {
  deepGrayWarning,
  deepGrayWarningOfFolder,
  describeImages,
  type ImageFolder,
  imageFolder,
  loadImage,
} from '../data/image/folder.ts';
import { hasOnlyParquet, subdirectories } from '../data/image/listing.ts';
import { findImageColumns, locateImage, placeOf, readImage, unpackImages } from '../data/image/parquet.ts';
import { applyTransforms } from '../data/image/pipeline.ts';
import { mapLabels } from '../data/labels/class-labels.ts';
import { classesLine, classNamed, distinctNames, refuseAlikeClasses } from '../data/labels/class-names.ts';
import { fitsHead } from '../data/labels/label-readings.ts';
import { emptyTable, type LabelTable, labelSizesOf, labelsOf, unlistedLabelsOf } from '../data/labels/label-table.ts';
import { evaluatedClasses, namesAll, planTask, type SavedTask, type TaskRequest } from '../data/labels/task.ts';
import { checksumOf, digestOf, nameOf } from '../data/opened-inputs.ts';
import { contentDigestOf } from '../data/plan/evaluated-rows.ts';
import type { Place } from '../data/results/row-result.ts';
import { dataScope, sharedAcrossThreads } from '../data/scope.ts';
import { ProgramError, textOf } from '../errors/program-error.ts';
import { formatCount, formatInteger } from '../format.ts';
import type { IndexedDataset } from '../program/define.ts';
import type { Transform } from '../program/pixels.ts';
import type { NumericLabels } from '../program/pretrained.ts';

/* The two kinds of source that `image-classification` reads: folders of classes, and Parquet files. */

export interface ImageParameters {
  data: string;
  validationData?: string | undefined;
  classes?: string[] | undefined;
  numericLabels?: NumericLabels | undefined;
  imageColumn?: string | undefined;
  labelColumn?: string | undefined;
}

export interface Images {
  /** `labels` has the model's classes. A row that belongs to neither split has no split hash. */
  table: LabelTable;
  /** Continues "3 images from" in the summary. */
  origin: string;
  notes: string[];
  doubts: string[];
  /** Tells these images from any others, for an evaluation of the model. */
  contentDigest: () => string;
  open: (transforms: readonly Transform[]) => {
    getItem: IndexedDataset['getItem'];
    locate: (row: number) => Place;
    /** Describes the rows for the fingerprint of the data. Undefined if the digest of the files does that. */
    digest: ((rows: Uint32Array) => unknown) | undefined;
    checkDepth: (rows: Uint32Array) => Promise<string | undefined>;
  };
}

export const neededData = 'Parquet files or a folder with one subdirectory per class';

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

type ImageTask = Pick<SavedTask, 'outputs' | 'numericLabels'>;

/**
 * Returns the classes in the order of the model's outputs. If the base model's head names every class, that head is
 * kept.
 */
export async function planClasses(
  parameters: ImageParameters,
  head: TaskRequest['head'],
  saved: SavedTask | undefined,
  onlyEvaluates: boolean,
): Promise<ImageTask> {
  const { data, validationData, classes, numericLabels } = parameters;
  if (!isParquet(data)) return { outputs: classes ?? classesOfFolder(parameters, head, saved, onlyEvaluates) };
  const { table, labelColumn } = await openParquet(parameters, false);
  const hasValidationFiles = validationData !== undefined && isParquet(validationData);
  const validation = hasValidationFiles ? [(await openParquet(parameters, true)).table] : [];
  const request: TaskRequest = {
    classes,
    numericLabels,
    problemType: 'single_label_classification',
    listFormat: undefined,
    twins: undefined,
    labels: labelsOf([table], []),
    unlistedLabels: unlistedLabelsOf([table]),
    unlistedValidationLabels: unlistedLabelsOf(validation),
    where: `column ${labelColumn}`,
    labelColumn,
    head,
    isCut: false,
    onlyEvaluates,
  };
  return planTask(request, saved);
}

function classesOfFolder(
  parameters: ImageParameters,
  head: TaskRequest['head'],
  saved: SavedTask | undefined,
  onlyEvaluates: boolean,
): string[] {
  const { data } = parameters;
  const { names: known } = head;
  requireFolder(data);
  const found = distinctNames(subdirectories(data)).filter((name) => name !== heldOutFolderOf(parameters));
  if (onlyEvaluates && known.length > 0) return evaluatedClasses(known, { found, declared: [] }, data);
  if (saved !== undefined && namesAll(saved.outputs, found)) return saved.outputs;
  checkClassFolders(data, found);
  refuseAlikeClasses(found, data, [known]);
  return fitsHead(head, found, false) ? known : found;
}

/** @param isSeparate whether to open `validationData` instead of `data` */
export async function openImages(parameters: ImageParameters, task: ImageTask, isSeparate: boolean): Promise<Images> {
  const location = isSeparate ? parameters.validationData! : parameters.data;
  return isParquet(location)
    ? await parquetImages(parameters, task, isSeparate)
    : folderImages(parameters, task.outputs, isSeparate);
}

function folderImages(parameters: ImageParameters, classes: string[], isSeparate: boolean): Images {
  const folder = isSeparate ? parameters.validationData! : parameters.data;
  const heldOut = isSeparate ? undefined : heldOutFolderOf(parameters);
  requireFolder(folder);
  const listed = sharedAcrossThreads(JSON.stringify(['images', folder, isSeparate, classes]), () => {
    const images = imageFolder(folder, { classes });
    const table = tableOfFolder(images, heldOut);
    if (!isSeparate) checkTrainedPaths(folder, images, table);
    const { count, examples } = images.ignored;
    const unread = subdirectories(folder).filter((name) => name !== heldOut && !classNamed(name, classes));
    if (parameters.classes === undefined) {
      const refuse = (problem: string) => new ProgramError('badData', `${folder} ${problem} or set classes`);
      if (isSeparate && unread.length > 0)
        throw refuse(`has classes that the training data lacks: ${unread.join(', ')}; remove them`);
      const sizes = labelSizesOf(table, () => true);
      const empty = classes.filter((name, at) => !isSeparate && sizes[at] === 0 && existsSync(join(folder, name)));
      if (empty.length > 0) throw refuse(`has no images in ${empty.join(', ')}; remove these directories`);
    }
    const doubt = `the subdirectories ${textOf(unread)} are not read; list them in classes, or remove them`;
    const notes = count > 0 ? [`ignored: ${formatInteger(count)}, such as ${listOfFiles(examples)}`] : [];
    return { table, origin: nameOf(folder), notes, doubts: unread.length > 0 ? [doubt] : [] };
  });
  const open: Images['open'] = (transforms) => {
    const images = imageFolder(folder, { transforms, classes });
    // Each split gets its own digest, so that a new training image does not count as a change of the validation data.
    const digest = (rows: Uint32Array) => describeImages(folder, images, rows);
    const checkDepth = (rows: Uint32Array) => deepGrayWarningOfFolder(folder, images, rows);
    return {
      getItem: images.getItem,
      locate: (row) => ({ file: join(folder, images.pathOf(row)) }),
      digest: parameters.validationData === undefined ? digest : undefined,
      checkDepth,
    };
  };
  // The split hashes cover only the names, which a folder of test images may have too.
  const rows = () =>
    Uint32Array.from(listed.table.splitHashes.keys().filter((row) => !Number.isNaN(listed.table.splitHashes[row])));
  const contentDigest = () => digestOf(describeImages(folder, imageFolder(folder, { classes }), rows()));
  return { ...listed, contentDigest, open };
}

/** Hashes each image's path below its class directory, so that an image keeps its split if its class is corrected. */
function tableOfFolder({ numSamples, pathOf, classes }: ImageFolder, heldOut: string | undefined): LabelTable {
  const table = emptyTable(numSamples, [...classes]);
  const ids = new Map<string, number>();
  for (let row = 0; row < numSamples; row++) {
    const path = pathOf(row);
    const directory = path.slice(0, path.indexOf('/'));
    if (!ids.has(directory)) ids.set(directory, classes.indexOf(classNamed(directory, classes)!));
    table.labelIds[row] = ids.get(directory)!;
    const isHeldOut = heldOut !== undefined && path.startsWith(`${heldOut}/`);
    table.splitHashes[row] = isHeldOut ? Number.NaN : splitHashOf(path.slice(directory.length + 1));
  }
  return table;
}

/** Throws ProgramError if some of a class's images are in a folder such as `cat/test`. */
function checkTrainedPaths(folder: string, { pathOf }: ImageFolder, { splitHashes }: LabelTable): void {
  const trained = splitHashes.keys().filter((row) => !Number.isNaN(splitHashes[row]));
  const directories = new Set(trained.map((row) => dirname(pathOf(row))));
  const heldOut = [...directories].filter((directory) => directory.split('/').slice(1).some(namesHeldOutSplit));
  if (heldOut.length === 0 || heldOut.length === directories.size) return;
  const problem = `${join(folder, heldOut[0]!)} is named like evaluation data, but would be trained`;
  const advice =
    'move such images to a folder of classes for validationData, or to train on them, rename their folders';
  throw new ProgramError('badData', `${problem}; ${advice}`);
}

/** Throws ProgramError if `path` is a file, or does not exist. */
function requireFolder(path: string): void {
  const refusal = (problem: string) => `${path} ${problem}, but ${neededData} are needed`;
  try {
    if (statSync(path).isDirectory()) return;
  } catch (cause) {
    const { code, syscall } = cause as NodeJS.ErrnoException;
    // Other errors are reported when the folder is listed.
    if (code !== 'ENOENT') return;
    const onHub = `for a dataset on the Hub, write { path: ${path}, split: train }`;
    const advice = isAbsolute(path) ? '' : `; ${onHub}; for a folder beside the manifest, write ./${path}`;
    // `hayate validate` tolerates an error with a `syscall` and shows its message, as the folder may be on the cluster.
    throw Object.assign(new ProgramError('readFailed', refusal('does not exist') + advice), { syscall });
  }
  throw new ProgramError('badData', refusal('is a file of another kind'));
}

/** The path of `validationData` below `data`, if it lies there. */
function heldOutFolderOf({ data, validationData = data }: ImageParameters): string | undefined {
  const path = relative(data, validationData);
  return path === '' || path.split('/')[0] === '..' ? undefined : path;
}

/** The files from which the `imagefolder` loader of `datasets` takes the labels, instead of from the subdirectories. */
const labelFiles = ['metadata.csv', 'metadata.jsonl', 'metadata.parquet'];

/** Throws ProgramError if the subdirectories of `folder` are probably not its classes. */
function checkClassFolders(folder: string, found: readonly string[]): void {
  refuseSplitsAsClasses(folder, found);
  // A class may well be named `valid`, but then it does not have the other classes as subdirectories.
  const hasClasses = (name: string) => subdirectories(join(folder, name)).some((each) => found.includes(each));
  const heldOut = found.find((name) => namesHeldOutSplit(name) && hasClasses(name));
  if (heldOut !== undefined) {
    const problem = `${join(folder, heldOut)} is named like evaluation data, but would be trained as a class`;
    throw new ProgramError(
      'badData',
      `${problem}; set validationData: ${join(folder, heldOut)}, or list the classes in classes`,
    );
  }
  // Competitions put their unlabelled images directly into `test`. Beside one other class, such as `control`, it
  // is a class.
  const unlabelled = found.find((name) => namesHeldOutSplit(name) && /test/i.test(name));
  if (unlabelled !== undefined && found.length > 2) {
    const problem = `${join(folder, unlabelled)} is named like evaluation data, but would be trained as a class`;
    const others = found.filter((name) => name !== unlabelled);
    const advice = `to leave it out, set ${classesLine(others)}; to train it, set ${classesLine(found)}`;
    throw new ProgramError('badData', `${problem}; ${advice}`);
  }
  const labelFile = labelFiles.find((name) => existsSync(join(folder, name)));
  if (labelFile !== undefined) {
    const problem = `${folder} has a ${labelFile}, but Hayate takes an image's class only from its subdirectory`;
    throw new ProgramError('badData', `${problem}; give each class a subdirectory, and list these in classes`);
  }
  if (found.length >= 2) return;
  const problem = `${folder} needs one subdirectory per class, and has ${found.length === 0 ? 'none' : `only ${found[0]}`}`;
  throw new ProgramError('badData', `${problem}; set data to the folder that has the subdirectories of the classes`);
}

async function openParquet(
  { data, validationData = data, imageColumn, labelColumn }: ImageParameters,
  isSeparate: boolean,
) {
  const location = isSeparate ? validationData : data;
  return await sharedAcrossThreads(JSON.stringify(['Parquet images', location, isSeparate]), async () => {
    const open = (files: string, role: FileRole) => openFiles(files, /\.parquet$/i, {}, role);
    const hasValidationFiles = validationData !== data && isParquet(validationData);
    const heldOut = hasValidationFiles ? await open(validationData, { isValidation: true }) : [];
    const files =
      isSeparate && hasValidationFiles ? heldOut : await open(data, { heldOut: heldOut.map(({ name }) => name) });
    const columns = await findImageColumns(files, { imageColumn, labelColumn });
    return { ...columns, location, table: await unpackImages(files, columns) };
  });
}

async function parquetImages(parameters: ImageParameters, task: ImageTask, isSeparate: boolean): Promise<Images> {
  const { outputs: classes, numericLabels } = task;
  const { table: stored, location, imageColumn, labelColumn } = await openParquet(parameters, isSeparate);
  for (const row of stored.skipped) dataScope().skip(row);
  // If training has a folder, its labels are names, and a validation file must have names too.
  const trained = isParquet(parameters.data) ? (await openParquet(parameters, false)).table : emptyTable(0, classes);
  const { classOf, doubts } = mapLabels({
    classes,
    areClassesGiven: parameters.classes !== undefined,
    source: stored,
    written: labelsOf([trained], isSeparate ? [stored] : []),
    name: isSeparate ? 'validation data' : 'training data',
    labelColumn,
    isCut: false,
    numericLabels,
    isReadingGiven: parameters.numericLabels !== undefined,
  });
  const table = emptyTable(stored.labelIds.length, classes);
  for (const [row, id] of stored.labelIds.entries()) {
    table.labelIds[row] = Math.max(0, classOf[id]!);
    table.splitHashes[row] = classOf[id]! < 0 ? Number.NaN : stored.splitHashes[row]!;
  }
  const dropped = table.splitHashes.filter(Number.isNaN).length;
  if (dropped === table.splitHashes.length)
    throw new ProgramError('badData', `no image of ${location} has a label; use a split that has labels`);
  const open: Images['open'] = (transforms) => ({
    async getItem(row, random) {
      const decode = () => applyTransforms(readImage(stored, row), transforms, random);
      return { x: await loadImage(placeOf(stored, row), transforms, decode), y: Int32Array.of(table.labelIds[row]!) };
    },
    locate: (row) => locateImage(stored, row),
    digest: (rows) => [
      checksumOf(Float64Array.from(rows, (row) => table.splitHashes[row]!)),
      checksumOf(Int32Array.from(rows, (row) => table.labelIds[row]!)),
    ],
    checkDepth: (rows) =>
      deepGrayWarning(rows.length, (at) => ({
        name: placeOf(stored, rows[at]!).position,
        read: () => readImage(stored, rows[at]!),
      })),
  });
  const notes = dropped > 0 ? [`${formatCount(dropped, 'row')} with the label -1 dropped`] : [];
  return {
    table,
    origin: `column ${imageColumn} of ${nameOf(location)}`,
    notes,
    doubts,
    contentDigest: () => contentDigestOf(table.splitHashes),
    open,
  };
}

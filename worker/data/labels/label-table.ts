import { ProgramError } from '../../errors/program-error.ts';
import { distinctNames } from './class-names.ts';

/* The labels of a classifier's rows as the files write them. What they mean is decided from all rows, in task.ts. */

/** Labels that are no classes begin with a character that no name has. */
const marker = '\0';
/** Stands for all labels that can only be scores, so that a corpus does not list each of them. */
export const anyScore = `${marker}score`;

export const listLabel = (items: readonly string[]): string => marker + JSON.stringify(items);
export const isList = (label: string) => label.startsWith(`${marker}[`);
/** The items of a list. Any other label is a list of itself. */
export const itemsOf = (label: string): string[] => (isList(label) ? JSON.parse(label.slice(marker.length)) : [label]);
export const isClass = (label: string) => !label.startsWith(marker);
export const isFraction = (label: string): boolean => isNumber(label) && !Number.isInteger(Number(label));
export const isNumber = (label: string) => /^[-+]?(\d+(\.\d*)?|\.\d+)(e[-+]?\d+)?$/i.test(label);

const flags = new Map([
  ['true', 1],
  ['false', 0],
]);
/** The items of a list as numbers, with NaN for a name. */
export const numbersOf = (label: string): number[] =>
  itemsOf(label).map((item) => flags.get(item.toLowerCase()) ?? (isNumber(item) ? Number(item) : Number.NaN));

/** The limit on classes. A column with more values probably holds something else, such as an id. */
export const maxClasses = 10_000;

/** The labels and split hashes of one source: texts, a folder of images, or images in Parquet. Threads can share it. */
export interface LabelTable {
  /** The distinct labels. Empty if the rows have none. */
  labels: string[];
  /** For each row, the index of its label. */
  labelIds: Uint32Array;
  /** For each row, the hash that decides its split, or NaN if the row has nothing to train on. */
  splitHashes: Float64Array;
  /** The distinct lists of classes that the files name in their metadata. A class need not have a row. */
  classLists: string[][];
}

export function emptyTable(numRows: number, labels: string[], classLists: string[][] = []): LabelTable {
  const labelIds = new Uint32Array(new SharedArrayBuffer(4 * numRows));
  return { labels, labelIds, splitHashes: new Float64Array(new SharedArrayBuffer(8 * numRows)), classLists };
}

/** Returns the index of `label`, and gives a new label the next one. */
export function labelIdOf(ids: Map<string, number>, label: string): number {
  if (!ids.has(label)) ids.set(label, ids.size);
  return ids.get(label)!;
}

/** Returns the number of included rows with each of the table's labels. */
export function labelSizesOf({ labels, labelIds }: LabelTable, includes: (row: number) => boolean): Uint32Array {
  const sizes = new Uint32Array(labels.length);
  for (let row = 0; row < labelIds.length; row++) if (includes(row)) sizes[labelIds[row]!]!++;
  return sizes;
}

/** The labels of all sources of the training data. */
export interface Labels {
  /** The distinct labels of the rows. */
  found: readonly string[];
  /** The number of rows with each label, as it is written. */
  rows: ReadonlyMap<string, number>;
  /** The classes that the files name in their metadata. */
  declared: readonly string[];
  /** The lists of classes in the metadata of the training files, followed by those of the validation files. */
  lists: readonly (readonly string[])[];
}

export function labelsOf(training: readonly LabelTable[], validation: readonly LabelTable[]): Labels {
  const rows = new Map<string, number>();
  for (const table of training) {
    const sizes = labelSizesOf(table, () => true);
    for (const [at, label] of table.labels.entries()) rows.set(label, (rows.get(label) ?? 0) + sizes[at]!);
  }
  const declared = distinctNames(training.flatMap(({ classLists }) => classLists.flat()));
  const lists = [...training, ...validation].flatMap(({ classLists }) => classLists);
  return { found: distinctNames(rows.keys()), rows, declared, lists };
}

/** Replaces lists of labels by their items. */
export function withItemsOfLists(labels: Labels): Labels {
  const rows = new Map<string, number>();
  for (const [label, count] of labels.rows)
    for (const item of itemsOf(label)) rows.set(item, (rows.get(item) ?? 0) + count);
  return { ...labels, rows, found: distinctNames(rows.keys()) };
}

/** The labels of those tables whose files do not list their classes. Only these can be names or indices. */
export function unlistedLabelsOf(tables: readonly LabelTable[]): string[] {
  const unlisted = tables.filter(({ classLists }) => classLists.length === 0);
  return distinctNames(unlisted.flatMap(({ labels }) => labels.flatMap(itemsOf)));
}

export function tokenLabelsError(where: string): ProgramError {
  const problem = `${where} has a label for each token, but text-classification labels whole texts`;
  return new ProgramError(
    'badData',
    `${problem}; Hayate has no program for token classification, so choose a column with labels of the whole text`,
  );
}

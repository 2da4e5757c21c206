import { isObject } from '@hayate/crds/object-meta.ts';
import { quotation } from '@hayate/crds/quotation.ts';
import { quotationOf, textOf } from '../../errors/program-error.ts';
import { isSameName, normalizedLabel } from '../labels/class-names.ts';

/** A numeric column becomes the feature (value − mean) / std. */
export interface NumericColumn {
  /** The column's name in the header. */
  name: string;
  /** The mean of the cells that are not empty. */
  mean: number;
  /** The population standard deviation of the cells that are not empty, or 1 if they are all equal. */
  std: number;
  /** Whether an empty cell counts as the mean. */
  fillsMissing: boolean;
}

/** A categorical column becomes one feature per category, or a class index if it is the target. */
export interface CategoricalColumn {
  /** The column's name in the header. */
  name: string;
  /** The distinct values, sorted. */
  categories: readonly string[];
}

/** How the rows of a table become samples. */
export interface CsvEncoding {
  /** The feature columns, in the order of the model's input. */
  features: readonly (NumericColumn | CategoricalColumn)[];
  /** The column to predict. If a numeric target is not standardized, its `mean` is 0 and its `std` is 1. */
  target: NumericColumn | CategoricalColumn;
}

export type Column = CsvEncoding['target'];
export type Cells = Readonly<Record<string, unknown>>;

export const isEncoding = (value: unknown): value is CsvEncoding =>
  isObject(value) && Array.isArray(value['features']) && isObject(value['target']);

export const widthOf = (column: Column): number => ('categories' in column ? column.categories.length : 1);

/** Parses the cell in column `name` as a number. Returns undefined for an empty cell. @throws TypeError */
function numberIn(row: Cells, name: string): number | undefined {
  const text = textIn(row, name);
  if (text === '') return undefined;
  const value = Number(text);
  if (Number.isFinite(Math.fround(value))) return value;
  throw new TypeError(`column ${name} is not a finite number${quotationOf(text)}`);
}

/** @throws TypeError if the row lacks the column */
export function textIn(row: Cells, name: string): string {
  if (!Object.hasOwn(row, name))
    throw new TypeError(`there is no column ${name} in the header${quotation(Object.keys(row).join(', '))}`);
  const cell = row[name] ?? '';
  return (typeof cell === 'string' ? cell : textOf(cell)).trim();
}

/** The index of a cell's category. @throws TypeError */
export function categoryOf(text: string, { name, categories }: CategoricalColumn): number {
  const label = normalizedLabel(text);
  let index = categories.indexOf(label);
  if (index < 0) index = categories.findIndex((category) => isSameName(category, label));
  if (index >= 0) return index;
  throw new TypeError(
    `column ${name} has a value${quotationOf(text)} that the training data lacks${quotationOf(categories)}`,
  );
}

/** Like {@link numberIn}, but returns NaN for an empty cell that counts as the mean. @throws TypeError */
export function requiredNumberIn(row: Cells, name: string, fillsMissing: boolean): number {
  const value = numberIn(row, name);
  if (value !== undefined || fillsMissing) return value ?? Number.NaN;
  throw new TypeError(`column ${name} is empty; remove the row, or for a feature, train with missing: 'mean'`);
}

export const standardized = (value: number, { mean, std }: NumericColumn): number =>
  Number.isNaN(value) ? 0 : (value - mean) / std;

/**
 * The model's input for a row, in both training and prediction.
 * @param encoded returns the standardized value of a numeric column, and the category index of another
 */
export function featuresOf({ features }: CsvEncoding, encoded: (column: Column, at: number) => number): Float32Array {
  const x = new Float32Array(features.reduce((sum, column) => sum + widthOf(column), 0));
  let offset = 0;
  features.forEach((column, at) => {
    if ('categories' in column) x[offset + encoded(column, at)] = 1;
    else x[offset] = encoded(column, at);
    offset += widthOf(column);
  });
  return x;
}

/** @throws TypeError */
export function encodeFeatures(row: Cells, encoding: CsvEncoding): Float32Array {
  return featuresOf(encoding, (column) => {
    if ('categories' in column) return categoryOf(textIn(row, column.name), column);
    return standardized(requiredNumberIn(row, column.name, column.fillsMissing), column);
  });
}

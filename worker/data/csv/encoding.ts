import { isObject } from '@hayate/crds/object-meta.ts';
import { textOf } from '../../errors/program-error.ts';
import { isSameName, normalizedLabel } from '../class-names.ts';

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
export function numberIn(row: Cells, name: string): number | undefined {
  const text = textIn(row, name);
  if (text === '') return undefined;
  if (Number.isFinite(Math.fround(Number(text)))) return Number(text);
  throw new TypeError(`column ${name} has ${textOf(text)}, which is not a finite number`);
}

/** @throws TypeError if the row lacks the column */
export function textIn(row: Cells, name: string): string {
  if (!Object.hasOwn(row, name))
    throw new TypeError(`there is no column ${name}; the columns are ${Object.keys(row).join(', ')}`);
  const cell = row[name] ?? '';
  return (typeof cell === 'string' ? cell : textOf(cell)).trim();
}

/** Encodes a numeric cell as its standardized value, and a categorical cell as its category index. @throws TypeError */
export function encodeCell(row: Cells, column: Column): number {
  const { name } = column;
  if ('categories' in column) {
    const label = normalizedLabel(textIn(row, name));
    let index = column.categories.indexOf(label);
    if (index < 0) index = column.categories.findIndex((category) => isSameName(category, label));
    if (index >= 0) return index;
    const known = textOf(column.categories);
    throw new TypeError(`column ${name} has ${textOf(row[name])}, but the training data has only ${known}`);
  }
  const value = numberIn(row, name);
  if (value !== undefined) return (value - column.mean) / column.std;
  if (column.fillsMissing) return 0;
  throw new TypeError(`column ${name} is empty; remove the row, or for a feature, train with missing: 'mean'`);
}

/** The model's input for a row, in both training and prediction. @throws TypeError */
export function encodeFeatures(row: Cells, { features }: CsvEncoding): number[] {
  return features.flatMap((column) => {
    const value = encodeCell(row, column);
    return 'categories' in column ? column.categories.map((_, index) => Number(index === value)) : value;
  });
}

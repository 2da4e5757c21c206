import { z } from 'zod';
import { ProgramError, quotationOf, textOf } from '../../errors/program-error.ts';
import { askRank0 } from '../../io/rank0.ts';
import type { IndexedDataset } from '../../program/define.ts';
import { mustBe, optionProblems, options } from '../../program/options.ts';
import { isUnclear, refuseUnclearNumbers } from '../files/decimal-commas.ts';
import { type DataFile, type DataFiles, openFiles } from '../files/files.ts';
import { classNamed, distinctNames, normalizedLabel, refuseAlikeClasses } from '../labels/class-names.ts';
import { SampleError } from '../sample-error.ts';
import { sharedAcrossThreads, whileWaiting } from '../scope.ts';
import { type ReadColumn, readColumns, type WantedColumn } from './columns.ts';
import {
  type CategoricalColumn,
  type Column,
  type CsvEncoding,
  categoryOf,
  featuresOf,
  isEncoding,
  type NumericColumn,
  standardized,
  widthOf,
} from './encoding.ts';

/** The columns of {@link csvDataset}, by their names in the header. Other columns are not used. */
export interface CsvOptions {
  /** Features that are standardized to the mean 0 and the standard deviation 1. Default: none. */
  numeric?: readonly string[];
  /** Features that are one-hot encoded, with at most 1,000 categories each. Default: none. */
  categorical?: readonly string[];
  /** The column that becomes `y`. */
  target: string;
  /**
   * Whether `y` is the cell's number, the standardized number, or a class index. Losses and metrics use the units of
   * `y`. After `loadModel`, `predict` returns values in the units of the file. Default: `number`.
   */
  targetType?: 'number' | 'standardized' | 'class';
  /**
   * With `targetType: 'class'`, the classes in the order of their indices. A cell may name its class in another case.
   * Default: the sorted values of `target`, which must then differ in more than their case.
   */
  classes?: readonly string[];
  /** Whether an empty cell of a numeric feature is an error, or counts as the column's mean. Default: `error`. */
  missing?: 'error' | 'mean';
}

export interface CsvDataset extends IndexedDataset {
  /** The length of a sample's `x`: one value per numeric column, then one value per category. */
  numFeatures: number;
  /** The means, standard deviations and categories of the columns. They are saved with the model. */
  metadata: { csv: CsvEncoding };
}

const names = z.array(z.string(), mustBe('a list of column names')).optional();
const schema = options({
  numeric: names,
  categorical: names,
  target: z.string(mustBe('a column name')),
  targetType: z.enum(['number', 'standardized', 'class'], mustBe('number, standardized or class')).optional(),
  classes: z.array(z.string(mustBe('a string; put a number in quotes')), mustBe('a list of class names')).optional(),
  missing: z.enum(['error', 'mean'], mustBe('error or mean')).optional(),
});

const maxCategories = 1000;

/**
 * Reads CSV files with a header into memory, like pandas's `read_csv` followed by scikit-learn's `StandardScaler` and
 * `OneHotEncoder`. `x` is `[numFeatures]`, and `y` one number.
 * @param columns the columns to use, or the training data's `metadata.csv` to encode a validation file in the same way
 * @throws ProgramError with the file, line and column of an invalid cell. No row is skipped.
 * @example
 * const data = () => csvDataset('/data/houses.csv', { numeric: ['area'], categorical: ['city'], target: 'price' });
 */
export async function csvDataset(files: DataFiles, columns: CsvOptions | CsvEncoding): Promise<CsvDataset> {
  if (!isEncoding(columns)) checkOptions(columns);
  const opened = await openFiles(files, /\.[ct]sv(\.gz)?$/i, {});
  const key = JSON.stringify(['csv', [files].flat().map(String), columns]);
  const { csv, encoded } = await sharedAcrossThreads(key, () => readTable(opened, columns));
  const targets = encoded.at(-1)!;
  const classes = 'categories' in csv.target ? csv.target.categories : undefined;
  return {
    numSamples: targets.length,
    numFeatures: csv.features.reduce((sum, column) => sum + widthOf(column), 0),
    // A row is expanded on demand, because a one-hot encoded row can take 1,000 times more memory.
    getItem: (index) => ({
      x: featuresOf(csv, (_, at) => encoded[at]![index]!),
      y: classes ? Int32Array.of(targets[index]!) : Float32Array.of(targets[index]!),
    }),
    metadata: { csv },
    ...(classes && { classes }),
  };
}

/** Returns the encoding, and one number per row for each feature column and then for the target. */
async function readTable(files: readonly DataFile[], columns: CsvOptions | CsvEncoding) {
  const read = await readColumns(files, wantedColumns(columns));
  if (read[0]!.values.length === 0) throw invalid(`found no rows in ${files.map(({ name }) => name).join(', ')}`);
  const unclear = read.flatMap(({ numbers }) => numbers.filter(isUnclear));
  if (unclear.length > 0 && (await whileWaiting(askRank0('acceptsDataAsBefore'))) === undefined)
    refuseUnclearNumbers(unclear);
  const csv = isEncoding(columns) ? columns : fit(columns, read);
  const encoded = [...csv.features, csv.target].map((column, at) => encode(read[at]!, column, column === csv.target));
  return { csv, encoded };
}

function wantedColumns(columns: CsvOptions | CsvEncoding): WantedColumn[] {
  if (isEncoding(columns)) {
    return [...columns.features, columns.target].map((column) => {
      if ('categories' in column) return { name: column.name, kind: 'text' };
      return { name: column.name, kind: column.fillsMissing ? 'optionalNumber' : 'number' };
    });
  }
  const { numeric = [], categorical = [], target, targetType, missing } = columns;
  return [
    ...numeric.map((name) => ({ name, kind: missing === 'mean' ? 'optionalNumber' : 'number' }) as const),
    ...categorical.map((name) => ({ name, kind: 'text' }) as const),
    { name: target, kind: targetType === 'class' ? 'text' : 'number' },
  ];
}

function encode({ values, texts }: ReadColumn, column: Column, isTarget: boolean): Float32Array {
  const encoded = new Float32Array(new SharedArrayBuffer(values.length * Float32Array.BYTES_PER_ELEMENT));
  if (!('categories' in column)) {
    values.forEach((value, row) => (encoded[row] = standardized(value, column)));
    return encoded;
  }
  const categories = texts.map(({ text, file, position }) => {
    const named = isTarget ? classNamed(normalizedLabel(text), column.categories) : undefined;
    try {
      return categoryOf(named ?? text, column);
    } catch (error) {
      throw new SampleError(file, position, error);
    }
  });
  values.forEach((textIndex, row) => (encoded[row] = categories[textIndex]!));
  return encoded;
}

function checkOptions(given: CsvOptions): void {
  const problems = optionProblems(schema, given, 'csvDataset');
  if (problems.length > 0) throw new ProgramError('badOption', problems.join('; '));
  const refuse = (problem: string) => new ProgramError('badOption', `csvDataset ${problem}`);
  const all = [...(given.numeric ?? []), ...(given.categorical ?? []), given.target];
  if (all.length === 1) throw refuse('needs features; name their columns in numeric or categorical');
  const repeated = all.find((name, at) => all.indexOf(name) < at);
  if (repeated !== undefined) throw refuse(`has the column ${repeated} twice; it is either a feature or the target`);
  const { classes, targetType } = given;
  if (classes === undefined) return;
  if (targetType !== 'class') throw refuse("has classes, so set targetType: 'class'");
  const twice = classes.map(normalizedLabel).find((name, at, labels) => labels.indexOf(name) < at);
  if (twice !== undefined) throw refuse(`has the class ${textOf(twice)} twice; remove one`);
}

function fit(
  { numeric = [], categorical = [], target, targetType, classes, missing }: CsvOptions,
  read: readonly ReadColumn[],
): CsvEncoding {
  const columnNamed = (name: string) => read.find((column) => column.name === name)!;
  const scaled = (name: string, fillsMissing: boolean): NumericColumn => {
    const values = columnNamed(name).values.filter((value) => !Number.isNaN(value));
    if (values.length === 0) throw invalid(`found no numbers in the column ${name}`);
    const mean = values.reduce((sum, value) => sum + value, 0) / values.length;
    const variance = values.reduce((sum, value) => sum + (value - mean) ** 2, 0) / values.length;
    // Compare the values instead of testing the variance, because rounding can give a constant column a tiny variance.
    const isConstant = values.every((value) => value === values[0]);
    return { name, mean, std: isConstant ? 1 : Math.sqrt(variance), fillsMissing };
  };
  const listed = (name: string): CategoricalColumn => {
    const categories = distinctNames(columnNamed(name).texts.map(({ text }) => normalizedLabel(text))).sort();
    if (categories.length <= maxCategories) return { name, categories };
    throw invalid(
      `supports ${maxCategories} categories, but ${name} has ${categories.length}${quotationOf(categories)}`,
    );
  };
  const features = [...numeric.map((name) => scaled(name, missing === 'mean')), ...categorical.map(listed)];
  if (targetType === 'standardized') return { features, target: scaled(target, false) };
  if (targetType !== 'class') return { features, target: { name: target, mean: 0, std: 1, fillsMissing: false } };
  if (classes !== undefined) return { features, target: { name: target, categories: classes.map(normalizedLabel) } };
  // An empty cell means that the label is missing, so the empty string is not a class.
  const categories = listed(target).categories.filter((name) => name !== '');
  refuseAlikeClasses(categories, `the column ${target} of csvDataset`);
  return { features, target: { name: target, categories } };
}

const invalid = (problem: string) => new ProgramError('badData', `csvDataset ${problem}`);

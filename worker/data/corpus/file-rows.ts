import { isObject } from '@hayate/crds/object-meta.ts';
import { quotation } from '@hayate/crds/quotation.ts';
import { ProgramError, quotationOf, textOf } from '../../errors/program-error.ts';
import { formatCount, quoted } from '../../format.ts';
import type { DataFile } from '../files/files.ts';
import { type Row, readRows } from '../files/rows.ts';
import { SampleError, type SkippedSample } from '../sample-error.ts';
import { Cells, MissingColumnError } from './cells.ts';
import {
  columnsOf,
  detectFormat,
  exampleOf,
  neededColumnsOf,
  optionalColumns,
  type RowFormat,
  type SourceOptions,
} from './documents.ts';

export interface FileRow extends Row {
  /** The number of rows that {@link fileRows} has yielded before this one. */
  offset: number;
  /** The rows of a file share this object. */
  rowFormat: RowFormat;
  /** The value of the file's first row. */
  first: unknown;
}

/**
 * Reads the rows of a file. The first row that has the columns of a format decides the format of the file.
 * @param skip called for a row that is unreadable, or that comes before that first row
 * @throws ProgramError if the file is damaged, or lacks a column that the user has named
 */
export async function* fileRows(
  file: DataFile,
  options: SourceOptions,
  skip: (row: SkippedSample) => void = () => {},
): AsyncGenerator<FileRow> {
  const { labels, columns, sampleBy = 'line' } = options;
  const labelColumn = labels && (columns?.[labels.column] || labels.column);
  const noColumnsError = (name: string, present: readonly string[]) =>
    missingMappedColumn(options, name, { names: present }, []) ??
    new ProgramError('badData', `${name} ${explainColumns({ names: present }, options)}`);
  let ofFile: Pick<FileRow, 'rowFormat' | 'first'> | undefined;
  let offset = 0;
  // A class may be named `1,5`.
  const mayBeScore = labels?.problemType !== 'single_label_classification' && !labels?.hasClasses;
  const marginColumn = options.scoresPairs && (columns?.['margin'] ?? 'margin');
  const numberColumns = [(mayBeScore && labelColumn) || marginColumn || []].flat();
  const wanted = { columns: columnsOf(options), neededColumns: neededColumnsOf(options), numberColumns, labelColumn };
  for await (const row of readRows(file, { ...wanted, sampleBy, noColumnsError, skip })) {
    ofFile ??= resolveFile(row, options, skip);
    if (ofFile !== undefined) yield Object.assign(row, ofFile, { offset: offset++ });
  }
}

function resolveFile(row: Row, options: SourceOptions, skip: (row: SkippedSample) => void) {
  const { file, position, value, isCsv, classNames } = row;
  // An optional column such as `system` may first appear in a later row.
  const missing = missingMappedColumn(options, file, columnsIn(row), optionalColumns);
  if (missing !== undefined) throw missing;
  // A label that the file itself names is never corrupt.
  const named = options.labels && classNames && { labels: { ...options.labels, isNamed: true } };
  let problem: SkippedSample;
  try {
    const format = detectFormat(value, options);
    if (format !== undefined) return { rowFormat: { ...options, ...named, format, isCsv }, first: value };
    problem = withAdvice(row, `the row ${explainColumns({ names: new Cells(value, options).names, isCsv }, options)}`);
  } catch (error) {
    if (error instanceof ProgramError) throw new ProgramError(error.code, `${file}: ${error.message}`);
    problem = new SampleError(file, position, error);
  }
  skip(problem);
  return undefined;
}

/** The columns of a row or a file. A CSV file may lack a header, so its names may be the cells of its first row. */
interface Columns {
  names: readonly string[];
  isCsv?: boolean | undefined;
}

export const columnsIn = ({ value, isCsv }: Row): Columns => ({
  names: isObject(value) ? Object.keys(value) : [],
  isCsv,
});

/** Returns an error if the option `columns` names a column that is neither `present` nor `optional`. */
export function missingMappedColumn(
  { columns = {} }: SourceOptions,
  file: string,
  { names: present, isCsv }: Columns,
  optional: readonly string[],
): ProgramError | undefined {
  const missing = Object.entries(columns).find(
    ([standard, name]) => name && !present.includes(name) && !optional.includes(standard),
  );
  if (missing === undefined) return undefined;
  const choices = isCsv ? `the names in its header${quotationOf(present)}` : textOf(present);
  const advice = present.length > 0 ? `set it to one of ${choices}` : 'remove it, as the file has none';
  return new ProgramError('badData', `columns.${missing.join(' is ')}, but ${file} has no such column; ${advice}`);
}

/** Describes a row that cannot be converted for the reason `problem`. */
export function corruptRow(row: FileRow, problem: string): SkippedSample {
  const explanation = explainMissingColumn(row);
  return explanation === undefined ? new SampleError(row.file, row.position, problem) : withAdvice(row, explanation);
}

function withAdvice({ file, position }: Row, explanation: string): SkippedSample {
  const { message } = new SampleError(file, position, explanation);
  return { file, position, message, hasAdvice: true };
}

/*
 * A column that a whole file lacks is a mistake in the job's settings, and not a corrupt row. Skipping such rows would
 * train on the few rows that happen to fit, so these messages name the setting instead of `maxSkippedSamples`.
 */

const maxListedColumns = 40;

/**
 * Lists the columns of a row or a file, and says which setting names the needed columns. The result continues a
 * sentence that begins with "the row" or with a file's name.
 * @param missing the needed column that `names` lacks. Default: `names` has none of the needed columns.
 */
function explainColumns({ names, isCsv }: Columns, options: SourceOptions, missing?: string): string {
  const listed = names.slice(0, maxListedColumns).map((name) => quoted(name.slice(0, 48)));
  if (names.length > listed.length) listed.push('…');
  const lack = missing === undefined ? 'not those that the job needs' : `no column ${quoted(missing)}`;
  const list = listed.join(', ');
  const present = isCsv ? `${formatCount(names.length, 'column')}${quotation(list)}` : `the columns ${list}`;
  const problem = names.length === 0 ? 'has no columns' : `has ${present}, but ${lack}`;
  const forCsv = isCsv ? 'if the file has no header, add one; otherwise, ' : '';
  return `${problem}; ${forCsv}${adviceOnColumns(options)}`;
}

/**
 * Explains why `row` is invalid, if the reason is a column that the first row of its file lacks too.
 * @returns undefined if the row is invalid for another reason
 */
function explainMissingColumn({ value: row, first: firstRow, rowFormat: options }: FileRow): string | undefined {
  const missing = missingColumnOf(row, options);
  if (missing === undefined) return undefined;
  const cells = new Cells(row, options);
  const explanation = `the row ${explainColumns({ names: cells.names, isCsv: options.isCsv }, options, missing)}`;
  if (missingColumnOf(firstRow, options) === missing) return explanation;

  // A preference pair needs no prompt if its answers begin alike, and two texts may do so by chance, with "The". So
  // the first row can be valid although the prompts are in another column. A Parquet column that is not read is
  // undefined, and may hold text too.
  const lacksPromptToo = missing === 'prompt' && isObject(firstRow) && !new Cells(firstRow, options).exists('prompt');
  const answers = [cells.get('chosen'), cells.get('rejected')];
  const mayHoldPrompt = (name: string) => ['string', 'undefined'].includes(typeof cells.peek(name));
  const mayHavePromptColumn = answers.every((answer) => typeof answer === 'string') && cells.unused.some(mayHoldPrompt);
  if (!lacksPromptToo || !mayHavePromptColumn) return undefined;
  return `${explanation}; if the prompts are within the answers, repair this row, whose answers do not begin alike`;
}

/** Returns the column that `row` lacks, if that is why the row is invalid. */
function missingColumnOf(row: unknown, options: RowFormat): string | undefined {
  try {
    exampleOf(new Cells(row, options), options);
    return undefined;
  } catch (error) {
    return error instanceof MissingColumnError ? error.column : undefined;
  }
}

/** A chat comes first, because `prompt` and `completion` would train an Instruct model without its chat template. */
function adviceOnColumns(options: SourceOptions): string {
  if (!options.isBuiltin) {
    if (options.format === 'alpaca') return 'name the columns instruction and output';
    const standard = 'instruction and output, messages, prompt and completion, or text';
    return `name the columns ${standard}; or set the options column and promptColumn`;
  }
  const set = (columns: string) => `set data: { path, columns: { ${columns} } }`;
  const forChat = `${set('instruction: NAME, input: NAME, output: NAME')}, where input is optional`;
  switch (options.format) {
    case 'messages':
      return set('messages: NAME');
    case 'alpaca':
      return forChat;
    case 'prompt-completion':
      return set('prompt: NAME, completion: NAME');
    case 'text':
      return set('text: NAME');
    case 'preference': {
      const chat = set('instruction: NAME, chosen: NAME, rejected: NAME');
      const advice = `for a chat, ${chat}; for plain text or a list of messages, write prompt in place of instruction`;
      return options.scoresPairs ? `${advice}; for whole texts without a prompt, ${set('prompt: false')}` : advice;
    }
    case 'classification': {
      const advice = 'set textColumn to the column of the texts, and labelColumn to the column of the labels';
      return `${advice}; for pairs of texts, also set textPairColumn`;
    }
    case undefined: {
      const forText = 'for plain text, set columns: { prompt: NAME, completion: NAME } or { text: NAME }';
      return `for a chat, ${forChat}, or columns: { messages: NAME } for a list of messages; ${forText}`;
    }
  }
}

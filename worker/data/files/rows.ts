import { isUtf8 } from 'node:buffer';
import { pipeline } from 'node:stream';
import { createGunzip } from 'node:zlib';
import { quotation } from '@hayate/crds/quotation.ts';
import type { SchemaTree } from 'hyparquet';
import { ProgramError } from '../../errors/program-error.ts';
import { maxSampleValues, SampleError } from '../sample-error.ts';
import { loadBlock } from './block-reader.ts';
import { findHeader, headerPatterns } from './csv-header.ts';
import { type CsvRecord, cellsOf, csvRecords } from './csv-records.ts';
import { convertNumber, type NumberSpellings } from './decimal-commas.ts';
import type { DataFile } from './files.ts';
import { float, fromJson } from './python-values.ts';

export const textExtensions = /\.(?:(txt|jsonl|ndjson|json|csv|tsv)(\.gz)?|(parquet))$/i;
export const maxRowBytes = 16 << 20;
/** More than a parser reads beyond the row that it returns. */
const maxReadAheadBytes = 1 << 20;

/** One record of a file. For a `.txt` file, `value` is a string. */
export interface Row {
  file: string;
  /** The row's place in its file, such as `line 12`. */
  position: string;
  /** The line on which the row begins, from 1. Parquet has none. */
  line?: number;
  /** The row's index in the table that pandas reads from the file. That table also has the records that are no rows. */
  index: number;
  value: unknown;
  /** The row's size in the file. It is 0 for Parquet, where the size limit applies to whole row groups. */
  bytes: number;
  /** Whether the row is from a CSV file, whose cells are all strings. */
  isCsv?: boolean;
  /** How the file writes its `numberColumns`. Its rows share this list, which each further row updates. */
  numbers?: readonly NumberSpellings[];
  /** The classes of `labelColumn`, if the file names them. The row's label is then a name instead of a number. */
  classNames?: readonly string[] | undefined;
}

export interface RowOptions {
  columns: readonly string[];
  /** The sets of `columns` by which the header of a CSV file is recognized. Default: all of `columns`. */
  neededColumns?: readonly (readonly string[])[];
  /** The columns in which a CSV file with semicolons may have decimal commas. Default: none. */
  numberColumns?: readonly string[];
  sampleBy: 'line' | 'document';
  labelColumn?: string | undefined;
  /** Whether the cells of a CSV file that are not in `columns` may be left empty. Default: false. */
  ignoresOtherCells?: boolean;
  /** Creates the error of a Parquet file that has none of `columns`. Default: an error without advice. */
  noColumnsError?: (file: string, present: readonly string[]) => ProgramError;
  /** Called for a corrupt row, and only if no other row is lost with it. */
  skip: (error: SampleError) => void;
}

type Chunks = AsyncIterable<Uint8Array>;

/** A row before parsing. `bytes` is undefined if the row is too large. */
interface RawRow {
  position: string;
  line: number;
  bytes: Uint8Array | undefined;
  /** Whether the row's bounds are certain only if it is valid JSON. Otherwise it may have swallowed other rows. */
  mustParse?: boolean;
}

const utf8 = new TextDecoder('utf-8', { fatal: true });

/** The error for damage that would cost more than one row. `maxSkippedSamples` does not apply to it. */
function unskippable(file: string, position: string, cause: unknown): ProgramError {
  const advice = 'repair the file there; this cannot be skipped, because other rows would be lost too';
  return new ProgramError('badData', `${new SampleError(file, position, cause).message}; ${advice}`, { cause });
}

/** @throws ProgramError if the file is damaged so that its rows cannot be told apart */
export async function* readRows(file: DataFile, given: RowOptions): AsyncGenerator<Row> {
  const { name } = file;
  const [extension, format, gzip, parquet] = textExtensions.exec(name.toLowerCase()) ?? [];
  if (extension === undefined)
    throw new ProgramError(
      'badData',
      `the format of ${name} is unknown; name it .txt, .jsonl, .json, .csv, .tsv or .parquet`,
    );
  if (parquet !== undefined) return yield* parquetRows(file, given);
  const stored = refusingPointer(name, file.stream());
  let bytesSinceRow = 0;
  // A small gzip file can expand to gigabytes without ever ending a row, so do not look for the end of such a row.
  async function* expanded(): Chunks {
    for await (const chunk of pipeline(stored, createGunzip(), () => {}) as Chunks) {
      bytesSinceRow += chunk.length;
      if (bytesSinceRow > maxRowBytes + maxReadAheadBytes)
        throw new Error(`a row, or a run of blank lines, exceeds ${maxRowBytes >> 20} MiB`);
      yield chunk;
    }
  }
  const chunks = withoutBom(name, gzip === undefined ? stored : expanded());
  const skip: RowOptions['skip'] = (error) => {
    bytesSinceRow = 0;
    given.skip(error);
  };
  const options = { ...given, skip };
  let rows: AsyncIterable<Row>;
  if (format === 'csv' || format === 'tsv') rows = csvRows(name, chunks, format === 'tsv', options);
  else if (format === 'txt') rows = parsed(name, lines(chunks, options.sampleBy === 'line'), String, options);
  else rows = parsed(name, jsonRows(name, chunks, format === 'json'), jsonRowOf, options);
  let position = 'at its start';
  try {
    for await (const row of rows) {
      position = `after ${row.position}`;
      bytesSinceRow = 0;
      yield row;
    }
  } catch (error) {
    throw error instanceof ProgramError ? error : unskippable(name, position, error);
  }
}

/** A clone without Git LFS has a file of three lines in place of each large file. */
async function* refusingPointer(file: string, chunks: Chunks): Chunks {
  let isFirst = true;
  for await (const chunk of chunks) {
    if (isFirst && /^version https:\/\/git-lfs\S+\r?\noid /.test(Buffer.from(chunk.subarray(0, 128)).toString()))
      throw new ProgramError('badData', `${file} is a Git LFS pointer, and not the data; run git lfs pull`);
    yield chunk;
    isFirst = false;
  }
}

/** Removes UTF-8's byte order mark. Refuses that of UTF-16, whose other lines would pass for UTF-8 with NUL bytes. */
async function* withoutBom(file: string, chunks: Chunks): Chunks {
  let isFirst = true;
  for await (const chunk of chunks) {
    const start = isFirst ? Buffer.from(chunk.subarray(0, 3)).toString('hex') : '';
    if (/^(fffe|feff)/.test(start)) {
      const advice = 'save it as UTF-8, and if it is a table, name it .csv; in Excel, save it as CSV UTF-8';
      throw new ProgramError('badData', `${file} is in UTF-16; ${advice}`);
    }
    yield start === 'efbbbf' ? chunk.subarray(3) : chunk;
    isFirst = false;
  }
}

async function* parsed(
  file: string,
  rows: AsyncIterable<RawRow>,
  parse: (text: string) => unknown,
  { skip }: RowOptions,
): AsyncGenerator<Row> {
  let index = 0;
  for await (const { position, line, bytes, mustParse } of rows) {
    try {
      if (bytes === undefined) {
        index++;
        throw new Error(`the document exceeds ${maxRowBytes >> 20} MiB`);
      }
      const text = utf8.decode(bytes).replace(/\r$/, '');
      if (!mustParse && text.trim() === '') continue;
      const value = parse(text);
      yield { file, position, line, index: index++, value, bytes: bytes.length };
    } catch (error) {
      if (mustParse) throw unskippable(file, position, error);
      skip(new SampleError(file, position, error));
    }
  }
}

function jsonRowOf(text: string): unknown {
  const value = fromJson(text, maxSampleValues);
  // `fromJson` returns a Map to preserve key order. Column order does not matter, so use a plain object.
  return value instanceof Map ? Object.fromEntries(value) : value;
}

async function* parquetRows(file: DataFile, options: RowOptions): AsyncGenerator<Row> {
  const { columns, labelColumn = '', noColumnsError, skip } = options;
  const { namedClassesOf, readFooter, rowGroups } = await import('./row-groups.ts');
  const footer = await readFooter(file).catch(async (error: unknown) => {
    if (!(error instanceof SampleError)) throw error;
    await Array.fromAsync(refusingPointer(file.name, file.stream(0, Math.min(128, await file.size()))));
    throw unskippable(file.name, error.position, error.cause);
  });
  const classNames = namedClassesOf(footer, labelColumn);
  const present = footer.allColumns;
  const schema = (await import('hyparquet')).parquetSchema(footer.metadata);
  const selected = columns.filter((column) => present.includes(column));
  if (selected.length === 0 && noColumnsError !== undefined) throw noColumnsError(file.name, present);
  // Add the columns that are not read to each row, with the value undefined. The data summary can then list these
  // columns as unused.
  const unread = Object.fromEntries(present.map((column) => [column, undefined]));
  // If the file has none of the requested columns, `readFooter` throws an error that lists the available columns.
  for (const group of rowGroups(file, await readFooter(file, selected.length > 0 ? selected : columns))) {
    const rowAt = await loadBlock(group);
    for (let offset = 0; offset < group.numSamples; offset++) {
      const row = rowAt(offset);
      if ('error' in row) skip(new SampleError(row.file, row.position, row.error));
      else {
        const cells = Object.entries(row.value as object).map(([name, cell]) => [
          name,
          asJson(cell, childOf(schema, name)),
        ]);
        const value = { ...unread, ...Object.fromEntries(cells) };
        if (classNames !== undefined) value[labelColumn] = nameOfClass(value[labelColumn], classNames);
        yield { file: row.file, position: row.position, index: group.first + offset, value, bytes: 0, classNames };
      }
    }
  }
}

/** Returns the name of a `ClassLabel`. -1 marks a row without a label. Other numbers without a name give null. */
function nameOfClass(label: unknown, names: readonly string[]): unknown {
  if (Array.isArray(label)) return label.map((each) => nameOfClass(each, names));
  if (typeof label !== 'number') return label;
  return label === -1 && !names.includes('-1') ? label : (names[label] ?? null);
}

const childOf = (type: SchemaTree | undefined, name: string) =>
  type?.children.find(({ element }) => element.name === name);

/** Converts a cell to JSON. Null fields are dropped, because Parquet fills in null for fields that a row lacks. */
function asJson(value: unknown, type: SchemaTree | undefined): unknown {
  if (typeof value === 'number' && /^(FLOAT|DOUBLE)$/.test(type?.element.type ?? '')) return float(value);
  // Parquet nests a list's element type two levels deep, inside a repeated group.
  if (Array.isArray(value)) return value.map((each) => asJson(each, type?.children[0]?.children[0]));
  if (value?.constructor !== Object) return value ?? null;
  const present = Object.entries(value).filter(([, field]) => field !== null && field !== undefined);
  return Object.fromEntries(present.map(([name, field]) => [name, asJson(field, childOf(type, name))]));
}

const decodeCell = (cell: string) => {
  const bytes = Buffer.from(cell, 'latin1');
  if (!isUtf8(bytes)) throw new Error('the row is not valid utf-8; save the file as UTF-8, or in Excel as CSV UTF-8');
  return bytes.toString();
};

const hasLoneQuote = (record: string) => record.split('"').length % 2 === 0;

/** The header of a CSV file must begin and end within this many bytes, unless it is the first line. */
const csvHeadBytes = 128 << 10;

async function* csvRows(file: string, stream: Chunks, isTsv: boolean, options: RowOptions): AsyncGenerator<Row> {
  const { columns, neededColumns = [columns], numberColumns = [], ignoresOtherCells = false, skip } = options;
  await using start = await peek(stream, csvHeadBytes);
  const { line: headerLine, separator, ignoresCase } = await findHeader(start.head, isTsv, neededColumns);
  const numbers = (separator === ';' ? numberColumns : []).map((column) => ({ file, column }));
  let headers: ReturnType<typeof headerPatterns> | undefined;
  let isIgnored: boolean[] = [];
  let header: string[] | undefined;
  let emptyRow: Record<string, string> = {};
  let records = 0;
  const read = ({ text, firstLine, lineBreaks }: CsvRecord): Row | undefined => {
    if (firstLine < headerLine) return undefined;
    // Files that were joined with cat repeat their header, and their byte order mark.
    const position = `line ${firstLine}`;
    if (text !== undefined && headers?.inAnyOrder(text)) {
      records++;
      if (headers.repeated.test(text)) return undefined;
      throw unskippable(file, position, 'the header repeats with its columns in another order; split the file there');
    }
    if (text === undefined)
      throw unskippable(file, position, `a quote is not closed, or the document exceeds ${maxRowBytes >> 20} MiB`);
    const raw = cellsOf(text, isIgnored, separator);
    if (raw === undefined)
      throw unskippable(
        file,
        position,
        'a quote is misplaced or not closed; put its cell in quotes, and write "" for "',
      );
    // Pandas passes over a line of spaces, and can only skip a record with too many cells.
    const isInTable = header !== undefined && raw.length <= header.length && (raw.length > 1 || /[^ \t]/.test(text));
    const index = isInTable ? records++ : records;
    // Spreadsheets write an empty row as its separators.
    if (/^[ \t,;"]*$/.test(text) && cellsOf(text, [], separator)!.every((cell) => cell.trim() === '')) return undefined;
    try {
      if (header !== undefined && raw.length !== header.length)
        throw new Error(`the row has ${raw.length} cells, but the header has ${header.length}`);
      const cells = /[\x80-\xff]/.test(text) ? raw.map(decodeCell) : raw;
      if (header === undefined) {
        if (raw.length > 1) headers = headerPatterns(raw, separator);
        header = columnNames(cells, ignoresCase ? columns : []);
        emptyRow = Object.fromEntries(header.map((name) => [name, '']));
        isIgnored = header.map((name) => ignoresOtherCells && !columns.includes(name));
        return undefined;
      }
      // Copying an object is several times faster than building one key by key.
      const value = { ...emptyRow };
      for (let at = 0; at < cells.length; at++) if (!isIgnored[at]) value[header[at]!] = cells[at]!;
      for (const spellings of numbers) convertNumber(value, spellings);
      return { file, position, line: firstLine, index, value, bytes: text.length + 1, isCsv: true, numbers };
    } catch (error) {
      // Stray quotes can join several rows into one record, which then has line breaks and the wrong number of cells.
      // A lost opening quote splits one row into several, of which the last has the closing quote.
      const mayNotBeOneRow = raw.length !== header?.length && (lineBreaks > 0 || hasLoneQuote(text));
      if (header === undefined || mayNotBeOneRow) throw unskippable(file, position, error);
      skip(new SampleError(file, position, error));
      return undefined;
    }
  };
  for await (const ofChunk of csvRecords(start.all, maxRowBytes, separator)) {
    for (const record of ofChunk) {
      const row = read(record);
      if (row !== undefined) yield row;
    }
  }
}

/** Reads at least `bytes` ahead, if the stream has as many. `all` yields the whole stream. */
async function peek(chunks: Chunks, bytes: number) {
  const iterator = chunks[Symbol.asyncIterator]();
  const read: Uint8Array[] = [];
  let length = 0;
  while (length < bytes) {
    const next = await iterator.next();
    if (next.done === true) break;
    read.push(next.value);
    length += next.value.length;
  }
  async function* all(): Chunks {
    yield* read;
    yield* { [Symbol.asyncIterator]: () => iterator };
  }
  const head = Buffer.concat(read, Math.min(length, bytes));
  return { head, all: all(), [Symbol.asyncDispose]: async () => void (await iterator.return?.()) };
}

/**
 * Throws if a column name repeats, because a row would keep only the last such column. Empty names may repeat.
 * @param wanted the names that replace those which differ from them only in case
 */
function columnNames(header: string[], wanted: readonly string[]): string[] {
  const given = header.map((name) => name.trim());
  const missing = new Map(wanted.flatMap((name) => (given.includes(name) ? [] : [[name.toLowerCase(), name]])));
  const names = given.map((name) => (wanted.includes(name) ? name : (missing.get(name.toLowerCase()) ?? name)));
  const seen = new Set<string>();
  for (const name of names) {
    if (name !== '' && seen.has(name)) throw new Error(`the header has a column twice${quotation(name)}; rename one`);
    seen.add(name);
  }
  return names;
}

/** Collects the parts of a row. Unlike `readline`, it does not keep an oversized row in memory. */
class RowBuffer {
  #parts: Uint8Array[] = [];
  length = 0;

  add(part: Uint8Array): void {
    this.length += part.length;
    if (this.length <= maxRowBytes) this.#parts.push(part);
  }

  take(): Uint8Array | undefined {
    const bytes = this.length > maxRowBytes ? undefined : Buffer.concat(this.#parts);
    this.#parts = [];
    this.length = 0;
    return bytes;
  }
}

function isBlank(bytes: Uint8Array, start: number, end: number): boolean {
  let at = start;
  while (at < end && (bytes[at] === 0x20 || bytes[at] === 0x09 || bytes[at] === 0x0d)) at++;
  return at === end;
}

async function* lines(chunks: Chunks, byLine: boolean): AsyncGenerator<RawRow> {
  const buffer = new RowBuffer();
  let line = 1;
  for await (const chunk of chunks) {
    for (let start = 0; start < chunk.length; ) {
      const newline = byLine ? chunk.indexOf(0x0a, start) : -1;
      // Pass over blank lines here, because yielding millions of them would take seconds.
      if (newline >= 0 && buffer.length === 0 && isBlank(chunk, start, newline)) {
        line++;
        start = newline + 1;
        continue;
      }
      buffer.add(chunk.subarray(start, newline < 0 ? undefined : newline));
      if (newline < 0) break;
      yield { position: `line ${line}`, line, bytes: buffer.take() };
      line++;
      start = newline + 1;
    }
  }
  if (buffer.length > 0) yield { position: `line ${line}`, line, bytes: buffer.take() };
}

/**
 * Reads a JSON array if the file starts with `[`, and JSON Lines otherwise.
 * @param mayBeArray whether the file is named `.json`, which is common for both
 */
async function* jsonRows(file: string, chunks: Chunks, mayBeArray: boolean): AsyncGenerator<RawRow> {
  await using start = await peek(chunks, 4096);
  if (/^\s*\[/.test(start.head.toString())) return yield* elements(file, start.all);
  let isKnown = !mayBeArray;
  for await (const row of lines(start.all, true)) {
    const text = isKnown ? '' : String(Buffer.from(row.bytes ?? '?')).trim();
    // Until a line has been a whole row, the file may be a damaged array, or one object that wraps all rows.
    if (text !== '' && !/^(\{.+\}|".+")$/s.test(text))
      throw unskippable(file, row.position, 'it is neither a JSON array of rows nor JSON Lines');
    yield { ...row, mustParse: text !== '' };
    isKnown ||= text !== '';
  }
}

/** Splits a JSON array into elements without parsing the whole file, which may be larger than memory. */
async function* elements(file: string, chunks: Chunks): AsyncGenerator<RawRow> {
  const buffer = new RowBuffer();
  let depth = 0;
  let line = 1;
  let firstLine = 0;
  let isInString = false;
  let isEscaped = false;
  let hasEnded = false;
  let count = 0;
  let previousLine = 0;
  // Rows that share a line need different positions, because skipped rows are counted by their position.
  const position = () => `line ${firstLine || line}${(firstLine || line) === previousLine ? `, row ${count + 1}` : ''}`;
  for await (const chunk of chunks) {
    let start = 0;
    for (let at = 0; at < chunk.length; at++) {
      const character = String.fromCharCode(chunk[at]!);
      if (character === '\n') line++;
      if (isInString) {
        isInString = isEscaped || character !== '"';
        isEscaped = !isEscaped && character === '\\';
      } else if (character <= ' ') continue;
      else if (hasEnded) throw unskippable(file, `line ${line}`, 'text follows the end of the array');
      else if (depth === 0) {
        depth = Number(character === '[');
        start = at + 1;
      } else if (depth === 1 && (character === ',' || character === ']')) {
        buffer.add(chunk.subarray(start, at));
        hasEnded = character === ']';
        const isEmptyArray = hasEnded && count === 0 && firstLine === 0;
        if (!isEmptyArray)
          yield { position: position(), line: firstLine || line, bytes: buffer.take(), mustParse: true };
        count++;
        start = at + 1;
        previousLine = firstLine;
        firstLine = 0;
      } else {
        firstLine ||= line;
        if (character === '"') isInString = true;
        else if (character === '{' || character === '[') depth++;
        else if (depth > 1 && (character === '}' || character === ']')) depth--;
      }
    }
    buffer.add(chunk.subarray(start));
  }
  if (!hasEnded) throw unskippable(file, position(), 'the row or the array is not closed');
}

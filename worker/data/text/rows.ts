import { pipeline } from 'node:stream';
import { createGunzip } from 'node:zlib';
import type { Info } from 'csv-parse';
import type { SchemaTree } from 'hyparquet';
import { ProgramError } from '../../errors/program-error.ts';
import { maxSampleValues, SampleError } from '../sample-error.ts';
import { loadBlock } from '../shards/block-reader.ts';
import type { DataFile } from '../shards/files.ts';
import { float, fromJson } from './python-values.ts';

export const textExtensions = /\.(?:(txt|jsonl|json|csv)(\.gz)?|(parquet))$/;
export const maxRowBytes = 16 << 20;

/** One record of a file. For a `.txt` file, `value` is a string. */
export interface Row {
  file: string;
  /** The row's place in its file, such as `line 12`. */
  position: string;
  value: unknown;
  /** The row's size in the file. It is 0 for Parquet, where the size limit applies to whole row groups. */
  bytes: number;
}

export interface RowOptions {
  columns: readonly string[];
  sampleBy: 'line' | 'document';
  skip: (error: SampleError) => void;
}

type Chunks = AsyncIterable<Uint8Array>;

/** A row before parsing. `bytes` is undefined if the row is too large. */
interface RawRow {
  line: number;
  bytes: Uint8Array | undefined;
}

const utf8 = new TextDecoder('utf-8', { fatal: true });

export async function* readRows(file: DataFile, options: RowOptions): AsyncGenerator<Row> {
  const { name } = file;
  const [extension, format, gzip, parquet] = textExtensions.exec(name) ?? [];
  if (extension === undefined)
    throw new ProgramError(
      'badData',
      `the format of ${name} is unknown; name it .txt, .jsonl, .json, .csv or .parquet`,
    );
  if (parquet !== undefined) return yield* parquetRows(file, options);
  const chunks = gzip === undefined ? file.stream() : pipeline(file.stream(), createGunzip(), () => {});
  let nextLine = 1;
  try {
    if (format === 'csv') {
      let offset = 0;
      for await (const { record, info } of await csvRecords(chunks)) {
        nextLine = info.lines + 1;
        yield { file: name, position: `line ${info.lines}`, value: record, bytes: info.bytes - offset };
        offset = info.bytes;
      }
      return;
    }
    const rows = format === 'txt' ? lines(chunks, options.sampleBy === 'line') : jsonRows(chunks);
    for await (const { line, bytes } of rows) {
      nextLine = line + 1;
      const position = `line ${line}`;
      try {
        if (bytes === undefined) throw new Error(`the document exceeds ${maxRowBytes >> 20} MiB`);
        const text = utf8.decode(bytes).replace(/\r$/, '');
        if (text.trim() === '') continue;
        const value = format === 'txt' ? text : fromJson(text, maxSampleValues);
        // `fromJson` returns a Map to preserve key order. Column order does not matter, so use a plain object.
        yield {
          file: name,
          position,
          value: value instanceof Map ? Object.fromEntries(value) : value,
          bytes: bytes.length,
        };
      } catch (error) {
        options.skip(new SampleError(name, position, error));
      }
    }
  } catch (error) {
    if (error instanceof ProgramError) throw error;
    options.skip(new SampleError(name, `from line ${nextLine}`, error));
  }
}

async function* parquetRows(file: DataFile, { columns, skip }: RowOptions): AsyncGenerator<Row> {
  const { readFooter, rowGroups } = await import('../shards/row-groups.ts');
  const footer = await readFooter(file);
  if (footer === undefined) return;
  const present = footer.allColumns;
  const schema = (await import('hyparquet')).parquetSchema(footer.metadata);
  const selected = columns.filter((column) => present.includes(column));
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
        yield { file: row.file, position: row.position, value: { ...unread, ...Object.fromEntries(cells) }, bytes: 0 };
      }
    }
  }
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

/** Parses CSV with a header line. `info.lines` is the line number where a record ends. */
async function csvRecords(chunks: Chunks): Promise<AsyncIterable<{ record: unknown; info: Info }>> {
  const { parse } = await import('csv-parse');
  async function* decoded() {
    const decoder = new TextDecoder('utf-8', { fatal: true });
    let lineBytes = 0;
    for await (const chunk of chunks) {
      // Limit the line length here, because the parser's own limit does not count empty fields.
      lineBytes = chunk.includes(0x0a) ? 0 : lineBytes + chunk.length;
      if (lineBytes > maxRowBytes) throw new Error(`the document exceeds ${maxRowBytes >> 20} MiB`);
      yield decoder.decode(chunk, { stream: true });
    }
    yield decoder.decode();
  }
  const parser = parse({
    columns: columnNames,
    info: true,
    skip_empty_lines: true,
    max_record_size: maxRowBytes,
    // By default the parser accepts only the first kind of line ending that it sees, but files may mix several kinds.
    record_delimiter: ['\r\n', '\n', '\r'],
  });
  return pipeline(decoded(), parser, () => {});
}

/** Throws if a column name repeats, because the parser would keep only the last such column. Empty names may repeat. */
function columnNames(header: string[]): string[] {
  const names = header.map((name) => name.trim());
  const seen = new Set<string>();
  for (const name of names) {
    if (name !== '' && seen.has(name)) throw new Error(`the header has the column ${name} twice; rename one`);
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

async function* lines(chunks: Chunks, byLine: boolean): AsyncGenerator<RawRow> {
  const buffer = new RowBuffer();
  let line = 1;
  for await (const chunk of chunks) {
    for (let start = 0; start < chunk.length; ) {
      const newline = byLine ? chunk.indexOf(0x0a, start) : -1;
      buffer.add(chunk.subarray(start, newline < 0 ? undefined : newline));
      if (newline < 0) break;
      yield { line: line++, bytes: buffer.take() };
      start = newline + 1;
    }
  }
  if (buffer.length > 0) yield { line, bytes: buffer.take() };
}

/** Reads a JSON array if the file starts with `[`, and JSON Lines otherwise. Both are commonly named `.json`. */
async function* jsonRows(chunks: Chunks): AsyncGenerator<RawRow> {
  const iterator = chunks[Symbol.asyncIterator]();
  const first = await iterator.next();
  if (first.done === true) return;
  const head: Uint8Array = first.value;
  async function* all() {
    yield head;
    yield* { [Symbol.asyncIterator]: () => iterator };
  }
  try {
    yield* /^\s*\[/.test(Buffer.from(head.subarray(0, 4096)).toString()) ? elements(all()) : lines(all(), true);
  } finally {
    await iterator.return?.();
  }
}

/** Splits a JSON array into elements without parsing the whole file, which may be larger than memory. */
async function* elements(chunks: Chunks): AsyncGenerator<RawRow> {
  const buffer = new RowBuffer();
  let depth = 0;
  let line = 1;
  let firstLine = 0;
  let isInString = false;
  let isEscaped = false;
  let hasEnded = false;
  for await (const chunk of chunks) {
    let start = 0;
    for (let at = 0; at < chunk.length; at++) {
      const character = String.fromCharCode(chunk[at]!);
      if (character === '\n') line++;
      if (isInString) {
        isInString = isEscaped || character !== '"';
        isEscaped = !isEscaped && character === '\\';
      } else if (character <= ' ') continue;
      else if (hasEnded) throw new Error('text follows the end of the array');
      else if (depth === 0) {
        depth = Number(character === '[');
        start = at + 1;
      } else if (depth === 1 && (character === ',' || character === ']')) {
        buffer.add(chunk.subarray(start, at));
        yield { line: firstLine || line, bytes: buffer.take() };
        start = at + 1;
        firstLine = 0;
        hasEnded = character === ']';
      } else {
        firstLine ||= line;
        if (character === '"') isInString = true;
        else if (character === '{' || character === '[') depth++;
        else if (depth > 1 && (character === '}' || character === ']')) depth--;
      }
    }
    buffer.add(chunk.subarray(start));
  }
  if (!hasEnded) throw new Error('the array is not closed');
}

import { pipeline } from 'node:stream';
import { createGunzip } from 'node:zlib';
import { parseBoundedJson } from '../../io/json.ts';
import { ProgramError, textOf } from '../../program/program-error.ts';
import { maxSampleValues, SampleError } from '../sample-error.ts';
import { dataScope } from '../scope.ts';
import { loadBlock } from '../shards/block-reader.ts';
import type { DataFile } from '../shards/files.ts';

export const textExtensions = /\.(?:(txt|jsonl|json)(\.gz)?|(parquet))$/;

export interface DocumentOptions {
  /** The field of JSONL or the column of Parquet that has the text. Default: `text`. */
  column?: string;
  /** The field or column of a prompt that precedes the text and has no labels. Default: none. */
  promptColumn?: string;
  /** Whether each line of a `.txt` file is a document, or the whole file. Default: `line`. */
  sampleBy?: 'line' | 'document';
}

interface Document {
  prompt?: string;
  text: string;
}

const maxDocumentBytes = 16 << 20;
const utf8 = new TextDecoder('utf-8', { fatal: true });

/** The documents of a file. Corrupt ones are charged to the skip budget. */
export async function* readDocuments(file: DataFile, options: DocumentOptions): AsyncGenerator<Document> {
  const { promptColumn, sampleBy = 'line' } = options;
  const [extension, format, gzip, parquet] = textExtensions.exec(file.name) ?? [];
  if (extension === undefined)
    throw new ProgramError('badBatch', `the format of ${file.name} is unknown; name it .txt, .jsonl or .parquet`);
  if (parquet !== undefined) return yield* parquetDocuments(file, options);
  if (format === 'txt' && promptColumn !== undefined)
    throw new ProgramError('badBatch', `${file.name} has no column ${promptColumn}; use JSONL or Parquet for prompts`);
  const { skip } = dataScope();
  const bytes = gzip === undefined ? file.stream() : pipeline(file.stream(), createGunzip(), () => {});
  let line = 1;
  try {
    for await (const record of records(bytes, format !== 'txt' || sampleBy === 'line')) {
      try {
        if (record === undefined) throw new Error(`the document exceeds ${maxDocumentBytes >> 20} MiB`);
        const text = utf8.decode(record).replace(/\r$/, '');
        if (text.trim() !== '')
          yield format === 'txt'
            ? { text: checked(text) }
            : documentOf(parseBoundedJson(text, maxSampleValues), options);
      } catch (error) {
        skip(new SampleError(file.name, `line ${line}`, error));
      }
      line += 1;
    }
  } catch (error) {
    if (error instanceof ProgramError) throw error;
    skip(new SampleError(file.name, `from line ${line}`, error));
  }
}

async function* parquetDocuments(file: DataFile, options: DocumentOptions): AsyncGenerator<Document> {
  const { readFooter, rowGroups } = await import('../shards/row-groups.ts');
  const { skip } = dataScope();
  const columns = [options.column ?? 'text', options.promptColumn ?? []].flat();
  for (const group of rowGroups(file, await readFooter(file, columns))) {
    const rowAt = await loadBlock(group);
    for (let offset = 0; offset < group.numSamples; offset++) {
      const row = rowAt(offset);
      try {
        if ('error' in row) throw new Error(row.error);
        yield documentOf(row.value, options);
      } catch (error) {
        skip(new SampleError(row.file, row.position, error));
      }
    }
  }
}

function documentOf(row: unknown, { column = 'text', promptColumn }: DocumentOptions): Document {
  return { text: textField(row, column), ...(promptColumn !== undefined && { prompt: textField(row, promptColumn) }) };
}

function textField(row: unknown, column: string): string {
  const value = (row as Record<string, unknown> | null)?.[column];
  if (typeof value !== 'string') throw new Error(`column ${column} is not a string in ${textOf(row)}`);
  return checked(value);
}

/** A tokenizer needs hundreds of bytes for each character of the word that it is merging. */
const maxWordLength = 1 << 20;

function checked(text: string): string {
  if (text.length > maxDocumentBytes) throw new Error(`the document exceeds ${maxDocumentBytes >> 20} MiB`);
  if (text.length > maxWordLength && text.matchAll(/\s+|\S+/g).some(([word]) => word.length > maxWordLength))
    throw new Error(`the document has a word of more than ${maxWordLength} characters`);
  return text;
}

/** Yields each line, or the whole input. Unlike `readline`, it drops an oversized record and yields undefined. */
async function* records(bytes: AsyncIterable<Uint8Array>, byLine: boolean): AsyncGenerator<Uint8Array | undefined> {
  let parts: Uint8Array[] = [];
  let length = 0;
  const joined = () => (length > maxDocumentBytes ? undefined : Buffer.concat(parts));
  for await (const chunk of bytes) {
    for (let start = 0; start < chunk.length; ) {
      const newline = byLine ? chunk.indexOf(0x0a, start) : -1;
      const part = chunk.subarray(start, newline < 0 ? undefined : newline);
      length += part.length;
      if (length <= maxDocumentBytes) parts.push(part);
      if (newline < 0) break;
      yield joined();
      [parts, length, start] = [[], 0, newline + 1];
    }
  }
  if (length > 0) yield joined();
}

import { isObject } from '@hayate/crds/object-meta.ts';
import { parseOptional } from '@hayate/crds/optional-input.ts';
import { quotationOf } from '../../errors/program-error.ts';
import { isMessage, jsonOf } from '../chat/messages.ts';
import { remarks } from '../chat/remarks.ts';
import { unboxed } from '../files/python-values.ts';
import { maxRowBytes } from '../files/rows.ts';

type ColumnNames = Readonly<Partial<Record<string, string | false>>>;

interface CellOptions {
  columns?: ColumnNames | undefined;
  isCsv?: boolean | undefined;
}

/** The error of a row that lacks a needed column. A column with a null cell does not count as missing. */
export class MissingColumnError extends Error {
  /** The name by which {@link Cells} knows the column. */
  readonly column: string;
  constructor(column: string, message: string) {
    super(message);
    this.column = column;
  }
}

/** Gives access to a row's cells by the names in `standardColumns`, and records which columns were read. */
export class Cells {
  readonly #row: Readonly<Record<string, unknown>>;
  readonly #columns: ColumnNames;
  readonly isCsv: boolean;
  readonly #used = new Set<string | undefined>();
  /** The columns whose strings of JSON are read as messages, although the row is not from a CSV file. */
  #messageColumns: readonly string[] = [];
  /** The {@link remarks} on how the cells were read. */
  readonly remarks = new Set<string>();

  constructor(row: unknown, { columns = {}, isCsv = false }: CellOptions) {
    if (typeof row !== 'string' && !isObject(row)) throw new Error(`the row has no columns${quotationOf(row)}`);
    this.#row = typeof row === 'string' ? { text: row } : row;
    this.#columns = columns;
    this.isCsv = isCsv;
  }

  /**
   * Maps a standard column name to the column's name in the file. Returns undefined if the column is ignored, or if the
   * file's column of that name is used for something else. For example, `columns: { text: 'prompt' }` reads the text
   * from the file's `prompt` column. The standard name `prompt` then maps to undefined.
   */
  nameOf(column: string): string | undefined {
    if (Object.hasOwn(this.#columns, column)) return this.#columns[column] || undefined;
    return Object.values(this.#columns).includes(column) ? undefined : column;
  }

  /** Reads a cell without marking its column as used. A null cell gives undefined. */
  peek(column: string): unknown {
    const name = this.nameOf(column);
    return name === undefined ? undefined : unboxed(this.#row[name] ?? undefined);
  }

  has = (column: string): boolean => this.peek(column) !== undefined;

  /** Whether the row has the column, even with a null cell. */
  exists = (column: string): boolean => this.names.includes(this.nameOf(column)!);

  isMapped = (column: string): boolean => typeof this.#columns[column] === 'string';

  isIgnored = (column: string): boolean => this.#columns[column] === false;

  /** Whether a cell holds messages rather than text. A CSV file has no lists, so it stores messages as JSON. */
  isChat(column: string): boolean {
    const cell = this.peek(column);
    if (typeof cell !== 'string') return Array.isArray(cell) || isObject(cell);
    return this.#messageColumns.includes(column) || (this.isCsv && looksLikeMessages(cell));
  }

  /**
   * Reads the cells as messages if all of them are such strings of JSON. One alone may be text that is to be learned.
   */
  detectMessages(columns: readonly string[]): void {
    if (this.isCsv || !columns.every((column) => isJsonOfMessages(this.peek(column)))) return;
    this.#messageColumns = columns;
    this.remarks.add(remarks.messagesInJson);
  }

  get(column: string): unknown {
    this.#used.add(this.nameOf(column));
    return this.peek(column);
  }

  text(column: string): string {
    const value = this.get(column);
    if (typeof value !== 'string') throw this.error(column, 'is not a string');
    if (looksLikeMessages(value)) this.remarks.add(remarks.messagesAsText);
    return checked(value);
  }

  list(column: string): unknown[] {
    const list = jsonOf(this.get(column)) ?? [];
    if (!Array.isArray(list)) throw this.error(column, 'is not a list');
    return list;
  }

  error(column: string, problem: string, advice?: string): Error {
    const message = `column ${this.nameOf(column) ?? column} ${problem}${quotationOf(this.#row)}`;
    return this.errorAbout(column, advice === undefined ? message : `${message}; ${advice}`);
  }

  errorAbout(column: string, message: string): Error {
    return this.exists(column) ? new Error(message) : new MissingColumnError(column, message);
  }

  get names(): string[] {
    return Object.keys(this.#row);
  }

  get unused(): string[] {
    return this.names.filter((name) => !this.#used.has(name) && this.#row[name] !== null && this.#row[name] !== '');
  }
}

const looksLikeMessages = (text: string) =>
  /^\[\s*'?\{.*["'](role|from)["']: ?["'](user|assistant|human|gpt)["']/s.test(text);

function isJsonOfMessages(cell: unknown): boolean {
  if (typeof cell !== 'string' || !/^\s*\[\s*\{/.test(cell)) return false;
  const list = parseOptional(cell);
  return Array.isArray(list) && list.every(isMessage) && looksLikeMessages(JSON.stringify(list));
}

/** The longest word allowed. A tokenizer needs hundreds of bytes of memory for each character of a word. */
const maxWordLength = 1 << 20;

/** Throws if a text is too large to tokenize. */
export function checked(text: string): string {
  if (text.length > maxRowBytes) throw new Error(`the document exceeds ${maxRowBytes >> 20} MiB`);
  if (text.length > maxWordLength && text.matchAll(/\s+|\S+/g).some(([word]) => word.length > maxWordLength))
    throw new Error(`the document has a word of more than ${maxWordLength} characters`);
  return text;
}

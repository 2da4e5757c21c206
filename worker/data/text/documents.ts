import { isDeepStrictEqual } from 'node:util';
import { isObject } from '@hayate/crds/object-meta.ts';
import { ProgramError, textOf } from '../../errors/program-error.ts';
import { flagOf, isMessage, jsonOf, type Turn, trainingFlags, turnOf } from './messages.ts';
import { entriesOf, isDict, toJson, unboxed } from './python-values.ts';
import { maxRowBytes } from './rows.ts';

export const textFormats = ['messages', 'prompt-completion', 'text', 'alpaca'] as const;
/** The format of a file's rows. `preference` and `classification` are available only to built-in programs. */
export type TextFormat = (typeof textFormats)[number] | 'preference' | 'classification';

export interface DocumentOptions {
  /** The format of the rows. Default: detected from the columns of each file's first row. */
  format?: 'messages' | 'prompt-completion' | 'text' | 'alpaca' | undefined;
  /** The column that has the text, the completion or the messages. Default: `text`, `completion` or `messages`. */
  column?: string;
  /** The column that has the prompt. The prompt precedes the text and is excluded from the loss. Default: `prompt`. */
  promptColumn?: string;
  /** Whether one document is a line of a `.txt` file, or the whole file. Default: `line`. */
  sampleBy?: 'line' | 'document';
}

export interface RowFormat extends Omit<DocumentOptions, 'format'> {
  format?: TextFormat | undefined;
  /** Maps a name in {@link standardColumns} to the column's name in the file. A column mapped to false is ignored. */
  columns?: Readonly<Partial<Record<string, string | false>>> | undefined;
  /** Reads only this many rows from the start. Default: all rows. */
  maxRows?: number | undefined;
  /** Whether the dataset contains chats. If so, the chat template is also applied to plain prompts and answers. */
  hasChats?: boolean | undefined;
  /** Whether the rows are from a CSV file. Only then may a string in a prompt or an answer hold messages. */
  isCsv?: boolean | undefined;
  /** For `classification`: the column that holds each row's class, and the allowed classes. */
  labels?: { column: string; allowed: readonly string[] | undefined };
}

export interface Chat {
  kind: 'chat';
  turns: readonly Turn[];
  /** Extra variables for the chat template, such as `tools`. */
  variables: Readonly<Record<string, unknown>>;
}

export type Document = { kind: 'text'; text: string } | { kind: 'completion'; prompt: string; text: string } | Chat;

export type Example =
  | Document
  | { kind: 'preference'; chosen: Document; rejected: Document }
  | { kind: 'classified'; text: string }
  | { kind: 'untrained'; remark: string };

/** The columns that may be missing from some rows of a file. */
export const optionalColumns = ['system', 'tools', 'chat_template_kwargs', 'input', 'history'];
export const standardColumns = [
  'messages',
  'conversations',
  'prompt',
  'completion',
  'text',
  'instruction',
  'output',
  'chosen',
  'rejected',
  'label',
  ...optionalColumns,
];

/** The names of the columns to read from a file. The file need not have all of them. */
export function columnsOf({ format, column, promptColumn, labels, columns = {} }: RowFormat): string[] {
  const all = [...standardColumns, ...trainingFlags, column ?? [], promptColumn ?? []].flat();
  const needed = format === 'text' || labels ? [column ?? 'text', labels?.column ?? []].flat() : all;
  return [...new Set(needed.flatMap((name) => (name in columns ? columns[name] || [] : name)))];
}

/** The name that the column of the classes has in the file. */
export const labelColumnOf = ({ labels, columns }: RowFormat) => labels && (columns?.[labels.column] || labels.column);

/** The error of a row that lacks a needed column. A column with a null cell does not count as missing. */
export class MissingColumnError extends Error {
  /** The name by which {@link Cells} knows the column. */
  readonly column: string;
  constructor(column: string, message: string) {
    super(message);
    this.column = column;
  }
}

/** Gives access to a row's cells by the names in {@link standardColumns}, and records which columns were read. */
export class Cells {
  readonly #row: Readonly<Record<string, unknown>>;
  readonly #columns: NonNullable<RowFormat['columns']>;
  readonly #isCsv: boolean;
  readonly #used = new Set<string | undefined>();
  /** Whether a cell that was read as text looks like a list of messages. */
  hasMessagesAsText = false;

  constructor(row: unknown, { columns = {}, isCsv = false }: RowFormat) {
    if (typeof row !== 'string' && !isObject(row)) throw new Error(`the row has no columns: ${textOf(row)}`);
    this.#row = typeof row === 'string' ? { text: row } : row;
    this.#columns = columns;
    this.#isCsv = isCsv;
  }

  /**
   * Maps a standard column name to the column's name in the file. Returns undefined if the column is ignored, or if the
   * file's column of that name is used for something else. For example, `columns: { text: 'prompt' }` reads the text
   * from the file's `prompt` column. The standard name `prompt` then maps to undefined.
   */
  #nameOf(column: string): string | undefined {
    if (Object.hasOwn(this.#columns, column)) return this.#columns[column] || undefined;
    return Object.values(this.#columns).includes(column) ? undefined : column;
  }

  /** Reads a cell without marking its column as used. A null cell gives undefined. */
  peek(column: string): unknown {
    const name = this.#nameOf(column);
    return name === undefined ? undefined : unboxed(this.#row[name] ?? undefined);
  }

  has = (column: string): boolean => this.peek(column) !== undefined;

  /** Whether the row has the column, even with a null cell. */
  exists = (column: string): boolean => this.names.includes(this.#nameOf(column)!);

  isMapped = (column: string): boolean => typeof this.#columns[column] === 'string';

  /** Whether a cell holds messages rather than text. A CSV file has no lists, so it stores messages as JSON. */
  isChat(column: string): boolean {
    const cell = this.peek(column);
    return typeof cell === 'string' ? this.#isCsv && looksLikeMessages(cell) : Array.isArray(cell) || isObject(cell);
  }

  get(column: string): unknown {
    this.#used.add(this.#nameOf(column));
    return this.peek(column);
  }

  text(column: string): string {
    const value = this.get(column);
    if (typeof value !== 'string') throw this.error(column, 'is not a string');
    this.hasMessagesAsText ||= looksLikeMessages(value);
    return checked(value);
  }

  list(column: string): unknown[] {
    const list = jsonOf(this.get(column)) ?? [];
    if (!Array.isArray(list)) throw this.error(column, 'is not a list');
    return list;
  }

  error(column: string, problem: string, advice?: string): Error {
    const message = `column ${this.#nameOf(column) ?? column} ${problem} in ${textOf(this.#row)}`;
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

/**
 * Detects a row's format from its columns.
 * @returns undefined if the row lacks the columns of every format
 * @throws ProgramError if the row is a DPO preference pair, and Error if the row is invalid
 */
export function detectFormat(row: unknown, options: RowFormat): TextFormat | undefined {
  const { format, column, promptColumn } = options;
  if (format !== undefined) return format;
  if (promptColumn !== undefined) return 'prompt-completion';
  const cells = new Cells(row, options);
  if (column !== undefined) return Array.isArray(cells.peek(column)) ? 'messages' : 'text';
  const formatWith = (has: (column: string) => boolean) => {
    // In ShareGPT data, a row with messages and a `chosen` answer is a preference pair, and not a chat.
    if ((has('messages') || has('conversations')) && !isObject(cells.peek('chosen'))) return 'messages';
    if (has('prompt') && cells.has('completion')) return 'prompt-completion';
    if (has('instruction') && cells.has('output')) return 'alpaca';
    return has('text') ? 'text' : undefined;
  };
  const found = formatWith(cells.isMapped) ?? formatWith(cells.has) ?? formatWith(cells.exists);
  if (found !== undefined) return found;
  if (cells.has('chosen') && cells.has('rejected'))
    throw new ProgramError('badData', 'the rows are preference pairs; use the program dpo');
  if (cells.exists('prompt') && cells.exists('completion')) throw cells.error('completion', 'is null');
  if (cells.exists('instruction') && cells.exists('output')) throw cells.error('output', 'is null');
  return undefined;
}

/** Converts a row to a training example. Throws if the row does not match `format`. */
export function exampleOf(cells: Cells, format: TextFormat, options: RowFormat): Example {
  const { column, promptColumn, labels, hasChats = false } = options;
  if (format === 'classification') {
    labelOf(cells, labels!);
    return { kind: 'classified', text: cells.text(column ?? 'text') };
  }
  if (format === 'text') return { kind: 'text', text: cells.text(column ?? 'text') };
  // Skip rows whose `label` is false. In TRL's unpaired preference data, that label marks an undesirable answer.
  const isPreference = ([true, false, 'true', 'false', 'True', 'False'] as unknown[]).includes(cells.peek('label'));
  const flags = isPreference ? [...trainingFlags, 'label'] : trainingFlags;
  const given = flags.filter((name) => flagOf(cells.peek(name)) !== undefined);
  const [excluding] = given.filter((name) => flagOf(cells.get(name)) === false);
  if (excluding !== undefined) return { kind: 'untrained', remark: `excluded by the column ${excluding}` };
  switch (format) {
    case 'messages':
      return chatOf(cells, [], turnsOf(cells, column ?? messagesColumn(cells)));
    case 'alpaca':
      return chatOf(cells, alpacaPrompt(cells), turnsOf(cells, 'output', 'assistant'));
    case 'prompt-completion': {
      const completion = column ?? (cells.has('text') && !cells.has('completion') ? 'text' : 'completion');
      return completionOf(cells, promptColumn ?? 'prompt', completion, hasChats);
    }
    case 'preference':
      return preferenceOf(cells, hasChats);
  }
}

/**
 * The text that decides a row's validation split. It does not depend on the row's format, so a prompt and its
 * completion have the same text as their chat, and as a preference pair that chooses that completion. Class labels and
 * system messages are left out, so that correcting a label or rewording the system prompt moves no row.
 */
export function splitTextOf(example: Exclude<Example, { kind: 'untrained' }>): string {
  switch (example.kind) {
    case 'text':
    case 'classified':
      return example.text;
    case 'completion':
      return example.prompt + example.text;
    case 'chat':
      return contentOf(example.turns.filter(({ message }) => !systemRoles.includes(message.role)));
    case 'preference':
      return splitTextOf(example.chosen);
  }
}

/** The remark on a row whose prompt or answer may have been meant as a chat. The job warns of such rows. */
export const messagesAsText = 'with a string that looks like messages';

/** The remark on a preference pair that prefers neither answer. Most popular datasets have a few such pairs. */
export const equalAnswers = 'left out because chosen equals rejected';

/** Describes a row that may not mean what Hayate takes it for, such as a CSV row whose answer is missing. */
export function remarkOn(example: Example): string | undefined {
  switch (example.kind) {
    case 'untrained':
      return example.remark;
    case 'classified':
      return example.text === '' ? 'with an empty text' : undefined;
    case 'preference':
      return remarkOn(example.chosen) ?? remarkOn(example.rejected);
    case 'completion':
      return example.text === '' ? 'with an empty answer' : undefined;
    case 'chat':
      return example.turns.some(isEmptyAnswer) ? 'with an empty answer' : undefined;
    case 'text':
      return undefined;
  }
}

const isEmptyAnswer = ({ message, isTrained }: Turn) =>
  isTrained && message.role === 'assistant' && message.content === '' && message.tool_calls === undefined;

/** The text that comes before the answer, including any system message. */
export function promptTextOf(document: Document): string {
  if (document.kind === 'chat') return contentOf(document.turns.slice(0, promptLengthOf(document)));
  return document.kind === 'completion' ? document.prompt : '';
}

/** The number of a chat's messages that come before its first trained answer. It is 0 for other documents. */
export function promptLengthOf(document: Document): number {
  if (document.kind !== 'chat') return 0;
  return document.turns.findIndex(({ message, isTrained }) => isTrained && message.role === 'assistant');
}

/** Some models call the system role `developer`. */
const systemRoles = ['system', 'developer'];

const contentOf = (turns: readonly Turn[]) => turns.map(({ message }) => message.content).join('');

const messagesColumn = (cells: Cells) =>
  cells.has('conversations') && !cells.isMapped('messages') ? 'conversations' : 'messages';

/**
 * Reads a prompt and its completion. If the row has a `system` column, the result is a chat, because plain text cannot
 * have a system prompt.
 */
function completionOf(cells: Cells, prompt: string, completion: string, hasChats: boolean): Document {
  if (hasChats || cells.isChat(prompt) || cells.isChat(completion) || cells.exists('system'))
    return chatOf(cells, turnsOf(cells, prompt, 'user'), turnsOf(cells, completion, 'assistant'));
  return { kind: 'completion', prompt: cells.text(prompt), text: cells.text(completion) };
}

function alpacaPrompt(cells: Cells): Turn[] {
  const content = [cells.text('instruction'), cells.get('input') ? cells.text('input') : []].flat().join('\n\n');
  const contents = cells.list('history').flatMap((pair) => (Array.isArray(pair) ? [pair[0], pair[1]] : [undefined]));
  return [...contents, content].map((each, at) =>
    turnOf({ role: at % 2 ? 'assistant' : 'user', content: each }, `message ${at + 1}`),
  );
}

/** Trims a label and turns `1.0` into `1`, because pandas writes integers as floats in a column with empty cells. */
export const normalizedLabel = (label: string) => label.trim().replace(/^(-?\d+)\.0+$/, '$1');

/** Returns the class that a label names, or else the one class that differs from the label only in case. */
export function classNamed(label: string, classes: readonly string[]): string | undefined {
  if (classes.includes(label)) return label;
  const alike = classes.filter((name) => name.toLowerCase() === label.toLowerCase());
  return alike.length === 1 ? alike[0] : undefined;
}

/** Returns the normalized class label of a row. Throws if the label is missing or is not in `allowed`. */
export function labelOf(cells: Cells, { column, allowed }: NonNullable<RowFormat['labels']>): string {
  const value = cells.get(column) ?? '';
  if (Array.isArray(value)) throw cells.error(column, 'is a list, but a row can have only one class');
  const label = typeof value === 'object' || Number.isNaN(value) ? '' : normalizedLabel(`${value as string | number}`);
  if (label === '') throw cells.error(column, 'has no class');
  if (allowed !== undefined && classNamed(label, allowed) === undefined)
    throw new Error(
      `column ${column} is ${textOf(value)}, and not ${textOf(allowed)}; correct it, or add it to classes`,
    );
  return label;
}

/**
 * Reads a preference pair. As in TRL, the `prompt` column is used only if the prompt and the answers are both text or
 * both messages. Otherwise the prompt is the common prefix of the two answers.
 */
function preferenceOf(cells: Cells, hasChats: boolean): Example {
  const absent = ['chosen', 'rejected'].find((name) => !cells.has(name));
  if (absent !== undefined) throw cells.error(absent, 'is missing');
  if (isDeepStrictEqual(cells.peek('chosen'), cells.peek('rejected')))
    return { kind: 'untrained', remark: equalAnswers };
  const pair = (of: (column: string) => Document) =>
    ({ kind: 'preference', chosen: of('chosen'), rejected: of('rejected') }) as const;
  if (cells.isChat('chosen') && !cells.isChat('prompt')) {
    const [chosen, rejected] = ['chosen', 'rejected'].map((name) =>
      turnsOf(cells, name, 'assistant').map((each) => toJson(each.message)),
    );
    const end = commonLength(chosen!, rejected!);
    if (end > 0)
      return pair((name) => chatOf(cells, turnsOf(cells, name).slice(0, end), turnsOf(cells, name).slice(end)));
  }
  if (cells.has('prompt')) return pair((name) => completionOf(cells, 'prompt', name, hasChats));
  const after = (prompt: Turn[]) => pair((name) => chatOf(cells, prompt, turnsOf(cells, name, 'assistant')));
  if (cells.has(messagesColumn(cells))) return after(turnsOf(cells, messagesColumn(cells)));
  if (cells.has('instruction')) return after(alpacaPrompt(cells));
  if (hasChats) throw cells.errorAbout('prompt', 'the row has no prompt, which it needs because other rows are chats');
  const [chosen, rejected] = ['chosen', 'rejected'].map((name) => (cells.isChat(name) ? '' : cells.text(name)));
  const prompt = chosen!.slice(0, commonLength(chosen!, rejected!)).replace(/[ \ud800-\udbff]$/, '');
  if (prompt === '')
    throw cells.errorAbout('prompt', 'the row has no prompt: it lacks that column, and the answers do not begin alike');
  return pair((name) => ({ kind: 'completion', prompt, text: cells.text(name).slice(prompt.length) }));
}

export function commonLength<T>(a: ArrayLike<T>, b: ArrayLike<T>): number {
  let length = 0;
  while (length < a.length && a[length] === b[length]) length++;
  return length;
}

const looksLikeMessages = (text: string) =>
  /^\[\s*'?\{.*["'](role|from)["']: ?["'](user|assistant|human|gpt)["']/s.test(text);

/** Reads the messages in a cell. If `role` is given, the cell may be plain text, which becomes one message. */
function turnsOf(cells: Cells, column: string, role?: 'user' | 'assistant'): Turn[] {
  const isText = role !== undefined && !cells.isChat(column);
  const messages = isText ? { role, content: cells.text(column) } : jsonOf(cells.get(column));
  if (typeof messages !== 'object') throw cells.error(column, 'is not a list of messages');
  const list: unknown[] = [messages].flat();
  // An empty prompt is valid, because the completion may hold the whole chat.
  const isEmptyPrompt = role === 'user' && list.length === 0;
  if (role !== undefined && !isEmptyPrompt && !list.some(isMessage))
    throw cells.error(column, 'is neither text nor messages with roles', 'write it as text, such as a string of JSON');
  return list.map((message, at) => turnOf(message, `message ${at + 1}`));
}

function chatOf(cells: Cells, prompt: Turn[], completion: Turn[]): Chat {
  if (!completion.some(({ message }) => message.role === 'assistant')) throw new Error('the row has no assistant turn');
  const turns = [...prompt.map(({ message }) => ({ message, isTrained: false })), ...completion];
  const { message: first, isTrained } = turns[0]!;
  // A system message in the chat overrides the `system` column. If the message and the column have the same text, call
  // `get` only to record that the column was used.
  if (first.role === 'system' && first.content === cells.peek('system')) cells.get('system');
  else if (first.role !== 'system' && cells.peek('system'))
    turns.unshift({ message: { role: 'system', content: cells.text('system') }, isTrained });
  const others = jsonOf(cells.get('chat_template_kwargs')) ?? {};
  if (!isDict(others)) throw cells.error('chat_template_kwargs', 'is not an object');
  // ShareGPT data lists each tool as a bare function schema, so wrap the schema in the usual tool object.
  const isBare = (tool: unknown) => cells.has('conversations') && isObject(tool) && !('function' in tool);
  const tools = cells
    .list('tools')
    .map(jsonOf)
    .map((tool) => (isBare(tool) ? { type: 'function', function: tool } : tool));
  return {
    kind: 'chat',
    turns,
    variables: { ...(tools.length > 0 && { tools }), ...Object.fromEntries(entriesOf(others)) },
  };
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

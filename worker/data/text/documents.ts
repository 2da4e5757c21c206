import { parseBoundedJson } from '../../io/json.ts';
import { isRecord } from '../../program/options.ts';
import { textOf } from '../../program/program-error.ts';
import { maxRowBytes } from './rows.ts';

export const textFormats = ['messages', 'prompt-completion', 'text', 'alpaca'] as const;
/** The last two are not for next-token prediction, and only built-in programs read them. */
export type TextFormat = (typeof textFormats)[number] | 'preference' | 'classification';

export interface DocumentOptions {
  /** What a row holds. Default: detected from the columns of the first row. */
  format?: 'messages' | 'prompt-completion' | 'text' | 'alpaca' | undefined;
  /** The column that has the text, the completion or the messages. Default: `text`, `completion` or `messages`. */
  column?: string;
  /** The column of a prompt that precedes the text and has no labels. Default: `prompt`. */
  promptColumn?: string;
  /** Whether each line of a `.txt` file is a document, or the whole file. Default: `line`. */
  sampleBy?: 'line' | 'document';
}

export interface RowFormat extends Omit<DocumentOptions, 'format'> {
  format?: TextFormat | undefined;
  /** For `classification`: the column of the class, and the values that it may have. */
  labels?: { column: string; allowed: readonly string[] | undefined };
}

export type Message = Readonly<Record<string, unknown>> & { role: string; content: string };

export interface Chat {
  kind: 'chat';
  messages: readonly Message[];
  /** Leading messages that are only context, even if they are the assistant's. */
  promptMessages: number;
  /** For the template, such as `tools`. */
  variables: Readonly<Record<string, unknown>>;
}

export type Document = { kind: 'text'; text: string } | { kind: 'completion'; prompt: string; text: string } | Chat;

export type Example =
  | Document
  | { kind: 'preference'; chosen: Document; rejected: Document }
  | { kind: 'classified'; text: string };

const knownColumns = [
  'messages',
  'conversations',
  'tools',
  'chat_template_kwargs',
  'prompt',
  'completion',
  'text',
  'instruction',
  'input',
  'output',
  'system',
  'history',
];

export function columnsOf({ format, column, promptColumn, labels }: RowFormat): string[] {
  if (format === 'preference') return ['prompt', 'chosen', 'rejected', 'tools', 'chat_template_kwargs'];
  if (labels !== undefined) return [column ?? 'text', labels.column];
  if (column === undefined && promptColumn === undefined) return format === 'text' ? ['text'] : knownColumns;
  return [column ?? ['completion', 'text'], promptColumn ?? [], 'tools', 'chat_template_kwargs'].flat();
}

/** Throws if the row has none of the formats. */
export function detectFormat(row: unknown, { format, column, promptColumn }: RowFormat): TextFormat {
  if (format !== undefined) return format;
  if (promptColumn !== undefined) return 'prompt-completion';
  if (!isRecord(row)) return 'text';
  if (column !== undefined) return Array.isArray(row[column]) ? 'messages' : 'text';
  if ('messages' in row || 'conversations' in row) return 'messages';
  if ('prompt' in row && 'completion' in row) return 'prompt-completion';
  if ('instruction' in row && 'output' in row) return 'alpaca';
  if ('text' in row) return 'text';
  if ('chosen' in row && 'rejected' in row) throw new Error('the row is a preference pair; use the program dpo');
  const expected = 'messages, prompt and completion, instruction and output, or text';
  throw new Error(`the row has the columns ${textOf(Object.keys(row))}, but needs ${expected}`);
}

/** Throws if the row does not have the format. */
export function exampleOf(row: unknown, format: TextFormat, { column, promptColumn, labels }: RowFormat): Example {
  if (typeof row === 'string' && format === 'text') return { kind: 'text', text: checked(row) };
  if (!isRecord(row)) throw new Error(`the format ${format} needs a row with columns, not ${textOf(row)}`);
  const text = (name: string) => {
    const value = row[name];
    if (typeof value !== 'string') throw new Error(`column ${name} is not a string in ${textOf(row)}`);
    return checked(value);
  };
  switch (format) {
    case 'text':
      return { kind: 'text', text: text(column ?? 'text') };
    case 'messages':
      if (column !== undefined || !('conversations' in row))
        return chatOf(row, [], messagesOf(row, column ?? 'messages'));
      return chatOf(row, [], withSystem(row, messagesOf(row, 'conversations')));
    case 'alpaca': {
      const content = [text('instruction'), row['input'] ? text('input') : []].flat().join('\n\n');
      const turns = [...listOf(row, 'history'), [content, text('output')]].flatMap((turn) =>
        ['user', 'assistant'].map((role, at) => ({ role, content: Array.isArray(turn) ? turn[at] : undefined })),
      );
      const messages = withSystem(row, messagesOf({ turns }, 'turns'));
      return chatOf(row, messages.slice(0, -1), messages.slice(-1));
    }
    case 'prompt-completion': {
      const prompt = promptColumn ?? 'prompt';
      const completion = column ?? ('text' in row && !('completion' in row) ? 'text' : 'completion');
      if (isChat(row[prompt]) && isChat(row[completion]))
        return chatOf(row, messagesOf(row, prompt), messagesOf(row, completion));
      return { kind: 'completion', prompt: text(prompt), text: text(completion) };
    }
    case 'preference':
      return preferenceOf(row, text);
    case 'classification':
      labelOf(row, labels!);
      return { kind: 'classified', text: text(column ?? 'text') };
  }
}

/** pandas writes `1.0` for 1 if a column has an empty cell. */
export const normalizedLabel = (label: string) => label.trim().replace(/^(-?\d+)\.0+$/, '$1');

/** The normalized class of a row. Throws if it has none that is allowed. */
export function labelOf(row: unknown, { column, allowed }: NonNullable<RowFormat['labels']>): string {
  const value = (isRecord(row) ? row[column] : undefined) ?? '';
  const label = typeof value === 'object' ? '' : normalizedLabel(`${value as string | number}`);
  if (label === '') throw new Error(`column ${column} has no class in ${textOf(row)}`);
  if (allowed?.includes(label) === false)
    throw new Error(`column ${column} is ${textOf(value)}, and not ${textOf(allowed)}`);
  return label;
}

/** As in TRL, a row without a prompt of the answers' type has it as their common beginning. */
function preferenceOf(row: Readonly<Record<string, unknown>>, text: (column: string) => string): Example {
  if (JSON.stringify(row['chosen']) === JSON.stringify(row['rejected']))
    throw new Error(`the row needs different values in the columns chosen and rejected, but is ${textOf(row)}`);
  const pair = (of: (column: string) => Document) =>
    ({ kind: 'preference', chosen: of('chosen'), rejected: of('rejected') }) as const;
  if (isChat(row['chosen'])) {
    if (isChat(row['prompt'])) return pair((name) => chatOf(row, messagesOf(row, 'prompt'), messagesOf(row, name)));
    const [chosen, rejected] = ['chosen', 'rejected'].map((name) =>
      messagesOf(row, name).map((each) => JSON.stringify(each)),
    );
    const end = commonLength(chosen!, rejected!);
    if (end === 0)
      throw new Error('the row has no prompt: it is not a list of messages, and the answers do not begin with it');
    return pair((name) => chatOf(row, messagesOf(row, name).slice(0, end), messagesOf(row, name).slice(end)));
  }
  if ('prompt' in row) return pair((name) => ({ kind: 'completion', prompt: text('prompt'), text: text(name) }));
  const common = text('chosen').slice(0, commonLength(text('chosen').split(''), text('rejected').split('')));
  const prompt = common.replace(/[ \ud800-\udbff]$/, '');
  if (prompt === '') throw new Error('the row has no prompt: it lacks that column, and the answers do not begin alike');
  return pair((name) => ({ kind: 'completion', prompt, text: text(name).slice(prompt.length) }));
}

/** How many elements of `prefix` equal those of `whole` from `offset` on. */
export function commonLength<T>(prefix: readonly T[], whole: readonly T[], offset = 0): number {
  const differing = prefix.findIndex((each, at) => each !== whole[offset + at]);
  return differing < 0 ? prefix.length : differing;
}

const roles = ['system', 'developer', 'user', 'assistant', 'tool'];
const shareGptRoles = new Map<unknown, string>([
  ['human', 'user'],
  ['gpt', 'assistant'],
]);

/** A CSV file has no lists or objects, only their JSON. */
function valueOf(cell: unknown): unknown {
  if (typeof cell !== 'string') return cell ?? undefined;
  return /^\s*[[{]|^null$/.test(cell) ? (parseBoundedJson(cell) ?? undefined) : cell || undefined;
}

/** For a column that has either text or messages. */
const isChat = (cell: unknown) =>
  Array.isArray(cell) || (typeof cell === 'string' && /^\[\s*\{.*["']role["']: ?["'](user|assistant)["']/s.test(cell));

function listOf(row: Readonly<Record<string, unknown>>, column: string): unknown[] {
  const list = valueOf(row[column]) ?? [];
  if (!Array.isArray(list)) throw new Error(`column ${column} is not a list in ${textOf(row)}`);
  return list;
}

/** ShareGPT and Alpaca rows may have their system prompt in a column. */
function withSystem({ system }: Readonly<Record<string, unknown>>, messages: Message[]): Message[] {
  if (typeof system !== 'string' || system === '' || messages[0]?.role === 'system') return messages;
  return [{ role: 'system', content: system }, ...messages];
}

function messagesOf(row: Readonly<Record<string, unknown>>, column: string): Message[] {
  const messages = valueOf(row[column]);
  if (!Array.isArray(messages)) throw new Error(`column ${column} is not a list of messages in ${textOf(row)}`);
  return messages.map((message: unknown, at) => {
    if (!isRecord(message)) throw new Error(`message ${at + 1} is not an object with a role and a content`);
    // Parquet gives every message the fields of all, with null for those that it lacks.
    const { from, value, ...fields } = Object.fromEntries(Object.entries(message).filter(([, each]) => each !== null));
    const { role = shareGptRoles.get(from) ?? from, content = value ?? ('tool_calls' in fields ? '' : null) } = fields;
    if (typeof role !== 'string' || !roles.includes(role))
      throw new Error(`message ${at + 1} has the unknown role ${textOf(role)}, and not one of ${roles.join(', ')}`);
    if (typeof content !== 'string') throw new Error(`the content of message ${at + 1} is not a string`);
    if (role === 'assistant' && fields['weight'] === 0)
      throw new Error(`message ${at + 1} has the weight 0, but all turns of the assistant would be trained`);
    return { ...fields, role, content };
  });
}

function chatOf(row: Readonly<Record<string, unknown>>, prompt: Message[], completion: Message[]): Chat {
  if (!completion.some(({ role }) => role === 'assistant')) throw new Error('the row has no assistant turn');
  const [tools, others] = [listOf(row, 'tools'), valueOf(row['chat_template_kwargs']) ?? {}];
  if (!isRecord(others)) throw new Error(`column chat_template_kwargs is not an object in ${textOf(row)}`);
  const variables = { ...(tools.length > 0 && { tools }), ...others };
  return { kind: 'chat', messages: [...prompt, ...completion], promptMessages: prompt.length, variables };
}

/** A tokenizer needs hundreds of bytes for each character of the word that it is merging. */
const maxWordLength = 1 << 20;

/** Throws if a text is too large to tokenize. */
export function checked(text: string): string {
  if (text.length > maxRowBytes) throw new Error(`the document exceeds ${maxRowBytes >> 20} MiB`);
  if (text.length > maxWordLength && text.matchAll(/\s+|\S+/g).some(([word]) => word.length > maxWordLength))
    throw new Error(`the document has a word of more than ${maxWordLength} characters`);
  return text;
}

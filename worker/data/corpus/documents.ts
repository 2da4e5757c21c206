import { isDeepStrictEqual } from 'node:util';
import { isObject } from '@hayate/crds/object-meta.ts';
import { ProgramError } from '../../errors/program-error.ts';
import type { ChatTemplate } from '../chat/chat-template.ts';
import {
  type Chat,
  commonLength,
  flagOf,
  isMessage,
  isTrainedAnswer,
  jsonOf,
  promptLengthOf,
  reasoningKeys,
  type Turn,
  trainingFlags,
  turnOf,
} from '../chat/messages.ts';
import { reasoningRemark, remarks } from '../chat/remarks.ts';
import { entriesOf, isDict, toJson } from '../files/python-values.ts';
import { isNumber } from '../labels/label-table.ts';
import { Cells } from './cells.ts';
import { classifiedRow, type LabelFormat, pairColumn, type RowLabel } from './classified-rows.ts';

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
  sampleBy?: 'line' | 'document' | undefined;
  /**
   * Maps a standard column, such as `instruction`, to its name in the files. `false` ignores the column. Default: each
   * column has its standard name.
   */
  columns?: Readonly<Partial<Record<string, string | false>>> | undefined;
}

/** How the rows of a source were understood. A job stores it, and so reads them in the same way when it resumes. */
export interface Layout {
  /** The formats of the source's files. */
  formats: TextFormat[];
  /** Whether some rows are chats. If so, the chat template is also applied to plain prompts and answers. */
  hasChats: boolean;
}

/** What the program and its user say about the rows of a source. */
export interface SourceOptions extends Omit<DocumentOptions, 'format'> {
  format?: TextFormat | undefined;
  /** Whether a built-in program reads the rows. Errors then give their advice as lines of a manifest. */
  isBuiltin?: boolean | undefined;
  /** Reads only this many rows from the start. Default: all rows. */
  maxRows?: number | undefined;
  /** Whether the user has set a chat template, which then applies to prompts that are strings. */
  appliesTemplate?: boolean | undefined;
  /** Set for `classification`. */
  labels?: LabelFormat | undefined;
  /** Whether a model scores each side of a preference pair as a whole, instead of predicting its tokens. */
  scoresPairs?: boolean;
  /** The layout that the source has had so far. It decides wherever a file allows several. */
  layout?: Layout | undefined;
}

/** How the rows of one file are converted. */
export interface RowFormat extends SourceOptions {
  format: TextFormat;
  /** Whether the rows are from a CSV file, which can store messages only as strings. */
  isCsv?: boolean | undefined;
  /** Default: no string has the template, and an answer keeps its end token. */
  template?: () => Pick<ChatTemplate, 'isAppliedTo' | 'withoutEnd'>;
}

interface Completion {
  kind: 'completion';
  prompt: string;
  text: string;
  /** A `<think>` block from another column, which is trained before `text`. */
  thought?: string;
}

export type Document = { kind: 'text'; text: string } | Completion | Chat;

export type Example =
  | Document
  | { kind: 'preference'; chosen: Document; rejected: Document; margin?: number }
  | ({ kind: 'classified'; text: string; textPair?: string } & RowLabel)
  | { kind: 'untrained'; remark: string };

/** The columns that may be missing from some rows of a file. */
export const optionalColumns = [
  'system',
  'tools',
  'chat_template_kwargs',
  'input',
  'context',
  'history',
  'margin',
  ...reasoningKeys,
];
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
  pairColumn,
  ...optionalColumns,
];

/** The names of the columns to read from a file. The file need not have all of them. */
export function columnsOf({ format, column, promptColumn, labels, columns = {} }: SourceOptions): string[] {
  const all = [...standardColumns, ...trainingFlags, column ?? [], promptColumn ?? []].flat();
  const second = labels?.pairColumn ?? (columns[pairColumn] && pairColumn);
  const needed = format === 'text' || labels ? [column ?? 'text', second || [], labels?.column ?? []].flat() : all;
  return [...new Set(needed.flatMap((name) => (name in columns ? columns[name] || [] : name)))];
}

/** The sets of columns of which a file needs one, by the names that they have in the file. */
export function neededColumnsOf({ format, column, promptColumn, labels, columns = {} }: SourceOptions): string[][] {
  const completions = column === undefined ? ['completion', 'text'] : [column];
  const sets = {
    messages: column === undefined ? [['messages'], ['conversations']] : [[column]],
    'prompt-completion': completions.map((completion) => [promptColumn ?? 'prompt', completion]),
    alpaca: [['instruction', 'output']],
    text: [[column ?? 'text']],
  };
  const others = { preference: [pairColumns], classification: [[column ?? 'text', labels?.column ?? 'label']] };
  const needed = format === undefined ? Object.values(sets).flat() : { ...sets, ...others }[format];
  return needed.map((names) => names.map((name) => columns[name] || name));
}

/**
 * Detects a row's format from its columns.
 * @returns undefined if the row lacks the columns of every format
 * @throws ProgramError if the row is a DPO preference pair, and Error if the row is invalid
 */
export function detectFormat(row: unknown, options: SourceOptions): TextFormat | undefined {
  const { format, column, promptColumn } = options;
  if (format !== undefined) return format;
  if (promptColumn !== undefined) return 'prompt-completion';
  const cells = new Cells(row, options);
  if (column !== undefined) return Array.isArray(cells.peek(column)) ? 'messages' : 'text';
  const formatsWith = (has: (column: string) => boolean) => {
    const fits = {
      // In ShareGPT data, a row with messages and a `chosen` answer is a preference pair, and not a chat.
      messages: (has('messages') || has('conversations')) && !isObject(cells.peek('chosen')),
      'prompt-completion': has('prompt') && cells.has('completion'),
      alpaca: has('instruction') && cells.has('output'),
      text: has('text'),
    };
    return (['messages', 'prompt-completion', 'alpaca', 'text'] as const).filter((each) => fits[each]);
  };
  const candidates = [cells.isMapped, cells.has, cells.exists].flatMap(formatsWith);
  const found = candidates.find((each) => options.layout?.formats.includes(each)) ?? candidates[0];
  if (found !== undefined) return found;
  if (cells.has('chosen') && cells.has('rejected'))
    throw new ProgramError('badData', 'the rows are preference pairs; use the program dpo');
  if (cells.exists('prompt') && cells.exists('completion')) throw cells.error('completion', 'is null');
  if (cells.exists('instruction') && cells.exists('output')) throw cells.error('output', 'is null');
  return undefined;
}

/** Converts a row to a training example. Throws if the row does not match `format`. */
export function exampleOf(cells: Cells, options: RowFormat): Example {
  const { format, column, promptColumn, labels } = options;
  if (format === 'classification') return { kind: 'classified', ...classifiedRow(cells, column ?? 'text', labels!) };
  if (format === 'text') return { kind: 'text', text: cells.text(column ?? 'text') };
  const prompt = promptColumn ?? 'prompt';
  const completion = column ?? (cells.has('text') && !cells.has('completion') ? 'text' : 'completion');
  const answers = { messages: [], alpaca: ['output'], 'prompt-completion': [completion], preference: pairColumns }[
    format
  ];
  if (format === 'prompt-completion') cells.detectMessages([prompt, completion]);
  if (format === 'preference') cells.detectMessages(cells.has(prompt) ? [prompt, ...answers] : answers);

  const flags = selectsByLabel(cells, format, prompt, completion) ? [...trainingFlags, 'label'] : trainingFlags;
  const given = flags.filter((name) => flagOf(cells.peek(name)) !== undefined);
  const [excluding] = given.filter((name) => flagOf(cells.get(name)) === false);
  if (excluding !== undefined) return { kind: 'untrained', remark: `excluded by the column ${excluding}` };
  // A CSV file cannot tell an empty answer from a missing one, and the latter is far more common.
  if (cells.isCsv && answers.some((name) => isBlank(cells.peek(name))))
    return { kind: 'untrained', remark: remarks.blankAnswer };
  switch (format) {
    case 'messages':
      return withReasoningColumn(cells, chatOf(cells, [], turnsOf(cells, column ?? messagesColumn(cells))));
    case 'alpaca':
      return withReasoningColumn(cells, instructionOf(cells, 'output', options));
    case 'prompt-completion':
      return withReasoningColumn(cells, completionOf(cells, prompt, completion, options));
    case 'preference':
      return options.scoresPairs ? withMargin(cells, options) : preferenceOf(cells, options);
  }
}

/** Reads a pair with TRL's `margin`: by how much the chosen answer's reward should exceed the other. */
function withMargin(cells: Cells, options: RowFormat): Example {
  const margin = cells.get('margin') ?? '';
  const pair = preferenceOf(cells, options);
  if (margin === '' || pair.kind !== 'preference') return pair;
  const isValid = typeof margin !== 'object' && isNumber(`${margin as string | number}`.trim());
  if (!isValid) throw cells.error('margin', 'is not a number', 'correct it, or set columns: { margin: false }');
  return { ...pair, margin: Number(margin) };
}

const pairColumns = ['chosen', 'rejected'];
const isBlank = (cell: unknown) => typeof cell === 'string' && cell.trim() === '';

/**
 * Whether a false `label` excludes the row. It does if the user says so, and in TRL's layout of unpaired preferences.
 * Elsewhere, the label may just as well be the answer to a yes-or-no question.
 */
function selectsByLabel(cells: Cells, format: TextFormat, prompt: string, completion: string): boolean {
  const label = cells.peek('label') ?? '';
  if (label === '') return false;
  if (!cells.isMapped('label')) {
    const isBoolean = typeof label === 'boolean' || (typeof label === 'string' && /^(true|false)$/i.test(label));
    return isBoolean && format === 'prompt-completion' && cells.isChat(prompt) && cells.isChat(completion);
  }
  if (flagOf(label) !== undefined) return true;
  throw cells.error('label', 'is not true, false, 1 or 0', 'correct it, or remove label from columns');
}

/**
 * Matches the cells of a column such as Llama-Nemotron's `reasoning`, which says only whether or how much to reason.
 */
const reasoningSwitch =
  /^(on|off|true|false|yes|no|none|null|nan|n\/?a|enabled|disabled|auto|low|medium|high|[-+.\d]*)$/i;

/** Gives the row's only answer the reasoning from a column, unless it has its own, or the row turns thinking off. */
function withReasoningColumn(cells: Cells, document: Completion | Chat): Document {
  const column = reasoningKeys.find((name) => {
    const cell = cells.peek(name);
    return typeof cell === 'string' && !reasoningSwitch.test(cell.trim()) && cells.unused.includes(cells.nameOf(name)!);
  });
  if (column === undefined || cells.remarks.has(remarks.templatedStrings)) return document;
  const reasoning = (cells.peek(column) as string).trim();
  const hasOwnReasoning = (answer: string) => answer.includes('</think>') || answer.includes(reasoning);
  const take = () => {
    cells.remarks.add(reasoningRemark(column));
    return cells.text(column).trim();
  };
  if (document.kind === 'completion') {
    if (hasOwnReasoning(document.text)) return document;
    const opening = document.prompt.trimEnd().endsWith('<think>') ? '' : '<think>\n';
    return { ...document, thought: `${opening}${take()}\n</think>\n\n` };
  }
  const [answer, other] = document.turns.filter(isTrainedAnswer);
  if (answer === undefined || other !== undefined || document.variables['enable_thinking'] === false) return document;
  if (answer.message.reasoning_content?.trim() || hasOwnReasoning(answer.message.content)) return document;
  const reasoned = { ...answer, message: { ...answer.message, reasoning_content: take() } };
  return { ...document, turns: document.turns.map((turn) => (turn === answer ? reasoned : turn)) };
}

/**
 * The text that decides a row's validation split. It does not depend on the row's format, so a prompt and its
 * completion have the same text as their chat, and as a preference pair that chooses that completion. Class labels and
 * system messages are left out, so that correcting a label or rewording the system prompt moves no row.
 */
export function splitTextOf(example: Exclude<Example, { kind: 'untrained' }>): string {
  switch (example.kind) {
    case 'text':
      return example.text;
    case 'classified':
      return example.text + (example.textPair ?? '');
    case 'completion':
      return example.prompt + example.text;
    case 'chat':
      return contentOf(example.turns.filter(({ message }) => !systemRoles.includes(message.role)));
    case 'preference':
      return splitTextOf(example.chosen);
  }
}

/** The text of a chat's system messages, or of those of a pair. It is empty for other rows. */
export function systemTextOf(example: Example): string {
  if (example.kind === 'preference') return systemTextOf(example.chosen);
  if (example.kind !== 'chat') return '';
  return contentOf(example.turns.filter(({ message }) => systemRoles.includes(message.role)));
}

/** Describes a row that may not mean what Hayate takes it for, such as a row whose answer is empty. */
export function remarkOn(example: Example): string | undefined {
  switch (example.kind) {
    case 'untrained':
      return example.remark;
    case 'classified':
      return example.text === '' ? remarks.emptyText : undefined;
    case 'preference':
      return remarkOn(example.chosen) ?? remarkOn(example.rejected);
    case 'completion':
      return example.text === '' ? remarks.emptyAnswer : undefined;
    case 'chat':
      return example.turns.some(isEmptyAnswer) ? remarks.emptyAnswer : undefined;
    case 'text':
      return undefined;
  }
}

const isEmptyAnswer = (turn: Turn) =>
  isTrainedAnswer(turn) && turn.message.content === '' && turn.message.tool_calls === undefined;

/** The text that comes before the answer, including any system message. */
export function promptTextOf(document: Document): string {
  if (document.kind === 'chat') return contentOf(document.turns.slice(0, promptLengthOf(document)));
  return document.kind === 'completion' ? document.prompt : '';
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
function completionOf(cells: Cells, prompt: string, completion: string, options: RowFormat): Completion | Chat {
  const isChat = options.layout?.hasChats || cells.isChat(prompt) || cells.isChat(completion) || cells.exists('system');
  if (!isChat && !options.appliesTemplate) return plainOf(cells, prompt, completion);
  if (hasTemplate(cells, prompt, completion, options)) return plainOf(cells, prompt, completion);
  if (!isChat) cells.remarks.add(remarks.stringsAsChat);
  return chatOf(cells, turnsOf(cells, prompt, 'user'), answerOf(cells, completion, options));
}

/** Reads the answer of a chat from a column, which has either messages or a string. */
function answerOf(cells: Cells, column: string, { template }: RowFormat): Turn[] {
  if (cells.isChat(column)) return turnsOf(cells, column, 'assistant');
  // Strings that were written for plain text often end with EOS, which the template would write a second time.
  const answer = cells.text(column);
  return [turnOf({ role: 'assistant', content: template?.().withoutEnd(answer) ?? answer }, 'message 1')];
}

/** Reads Alpaca's `instruction` and an answer. */
function instructionOf(cells: Cells, answer: string, options: RowFormat): Completion | Chat {
  const isWholePrompt = !cells.peek('input') && !cells.peek('history');
  if (isWholePrompt && hasTemplate(cells, 'instruction', answer, options)) return plainOf(cells, 'instruction', answer);
  return chatOf(cells, alpacaPrompt(cells), answerOf(cells, answer, options));
}

function plainOf(cells: Cells, prompt: string, completion: string): Completion {
  return { kind: 'completion', prompt: cells.text(prompt), text: cells.text(completion) };
}

/** Whether a prompt and its answer are strings to which the chat template has been applied already. */
function hasTemplate(cells: Cells, prompt: string, answer: string, { template }: RowFormat): boolean {
  const [promptText, answerText] = [prompt, answer].map((name) => !cells.isChat(name) && cells.peek(name));
  if (typeof promptText !== 'string' || typeof answerText !== 'string') return false;
  if (!template?.().isAppliedTo(promptText, answerText)) return false;
  cells.remarks.add(remarks.templatedStrings);
  return true;
}

/** Returns Alpaca's `input`, or else Dolly's `context`, unless the instruction has that text already. */
function inputOf(cells: Cells, instruction: string): string[] {
  if (cells.get('input')) return [cells.text('input')];
  // A table that was joined from both layouts has both columns, with one of them empty in each row.
  if (cells.exists('input') && (cells.isMapped('input') || typeof cells.peek('context') !== 'string')) return [];
  const context = cells.get('context') ?? '';
  if (Array.isArray(context) && context.length === 0) return [];
  if (typeof context !== 'string')
    throw cells.error('context', 'is not a string', 'write it as text, or set columns: { context: false }');
  if (instruction.includes(context.trim())) return [];
  cells.remarks.add(remarks.context);
  return [cells.text('context')];
}

function alpacaPrompt(cells: Cells): Turn[] {
  const instruction = cells.text('instruction');
  const content = [instruction, ...inputOf(cells, instruction)].join('\n\n');
  const contents = cells.list('history').flatMap((pair) => (Array.isArray(pair) ? [pair[0], pair[1]] : [undefined]));
  return [...contents, content].map((each, at) =>
    turnOf({ role: at % 2 ? 'assistant' : 'user', content: each }, `message ${at + 1}`),
  );
}

/**
 * Reads a preference pair. As in TRL, the `prompt` column is used only if the prompt and the answers are both text or
 * both messages. Otherwise the prompt is the common prefix of the two answers.
 */
function preferenceOf(cells: Cells, options: RowFormat): Example {
  const absent = pairColumns.find((name) => !cells.has(name));
  if (absent !== undefined) throw cells.error(absent, 'is missing');
  if (isDeepStrictEqual(cells.peek('chosen'), cells.peek('rejected')))
    return { kind: 'untrained', remark: remarks.equalAnswers };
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
  if (cells.has('prompt')) return pair((name) => completionOf(cells, 'prompt', name, options));
  const after = (prompt: Turn[]) => pair((name) => chatOf(cells, prompt, answerOf(cells, name, options)));
  if (cells.has(messagesColumn(cells))) return after(turnsOf(cells, messagesColumn(cells)));
  if (cells.has('instruction')) return pair((name) => instructionOf(cells, name, options));
  if (options.layout?.hasChats)
    throw cells.errorAbout('prompt', 'the row has no prompt, which it needs because other rows are chats');
  const [chosen, rejected] = ['chosen', 'rejected'].map((name) => (cells.isChat(name) ? '' : cells.text(name)));
  const prompt = chosen!.slice(0, commonLength(chosen!, rejected!)).replace(/[ \ud800-\udbff]$/, '');
  // A reward model can compare two texts without a prompt, but another column of text may be the prompt.
  const mayHoldPrompt = (name: string) => ['string', 'undefined'].includes(typeof cells.peek(name));
  const needsPrompt =
    !options.scoresPairs || chosen === '' || (!cells.isIgnored('prompt') && cells.unused.some(mayHoldPrompt));
  if (prompt === '' && needsPrompt)
    throw cells.errorAbout('prompt', 'the row has no prompt: it lacks that column, and the answers do not begin alike');
  return pair((name) => ({ kind: 'completion', prompt, text: cells.text(name).slice(prompt.length) }));
}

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

export const mayBeChat = (format: TextFormat): boolean => format === 'prompt-completion' || format === 'preference';

import { isObject } from '@hayate/crds/object-meta.ts';
import { quotationOf } from '../../errors/program-error.ts';
import { type Dict, fromJson, isDict, unboxed } from '../files/python-values.ts';

export interface ToolCall {
  readonly function: { readonly name: string; readonly arguments?: Dict };
}

/** A chat message in the format of transformers. Any other keys in the data are passed on to the chat template. */
export interface Message {
  readonly [key: string]: unknown;
  readonly role: string;
  readonly content: string;
  readonly reasoning_content?: string;
  readonly tool_calls?: readonly ToolCall[];
}

/** A message, and whether its tokens may count toward the loss. */
export interface Turn {
  message: Message;
  isTrained: boolean;
  /**
   * Set for an answer whose text up to `</think>` is reasoning, although it has no `<think>`. Many models have that tag
   * at the end of their prompt, so their saved outputs lack it.
   */
  isRawOutput?: true;
}

type Fields = Readonly<Record<string, unknown>>;

const roles = ['system', 'developer', 'user', 'assistant', 'tool'];
const shareGptRoles = new Map<unknown, string>([
  ['human', 'user'],
  ['gpt', 'assistant'],
  ['function_call', 'assistant'],
  // `function` is from OpenAI's older format, `ipython` from Llama 3, and `function_response` from Glaive.
  ...['observation', 'function', 'ipython', 'function_response'].map((role) => [role, 'tool'] as const),
]);

/** Keys that say if a message or row counts toward the loss. Used by Axolotl, ms-swift, OpenAI and LLaMA-Factory. */
export const trainingFlags = ['train', 'training', 'loss', 'weight', 'loss_weight'];
export const reasoningKeys = ['reasoning_content', 'reasoning', 'thinking'];

/** Parses a boolean, 0 or 1. Strings such as 'true' are accepted too. Returns undefined for other values, like 0.5. */
export const flagOf = (value: unknown): boolean | undefined =>
  flags.get(typeof value === 'string' ? value.toLowerCase() : unboxed(value));

const flags = new Map<unknown, boolean>([
  ...[true, 1, 'true', '1', '1.0'].map((value) => [value, true] as const),
  ...[false, 0, 'false', '0', '0.0'].map((value) => [value, false] as const),
]);

/** Splits a leading `<think>` block from an answer. A tag anywhere else is part of the answer. */
export function splitReasoning(text: string): { reasoning: string; answer: string } {
  const [block, reasoning = ''] = /^\s*<think>(.*?)<\/think>\n*/s.exec(text) ?? [''];
  return { reasoning: reasoning.trim(), answer: text.slice(block.length) };
}

const hasOnlyThinkEnd = (text: string) => text.split('</think>').length === 2 && !text.includes('<think>');

/** Whether a value is meant as a message. Other data may have a key `role` or `from` too, so that key is not enough. */
export function isMessage(given: unknown): boolean {
  if (!isObject(given)) return false;
  const speaker = given['role'] ?? given['from'];
  if (typeof speaker !== 'string') return false;
  const content = given['content'] ?? given['value'];
  const hasContent = typeof content === 'string' || Array.isArray(content);
  return hasContent || roles.includes(speaker) || shareGptRoles.has(speaker);
}

/**
 * Parses a message in the format of transformers, OpenAI or ShareGPT. Throws if the message is invalid.
 * @param name identifies the message in errors, such as `message 2`
 */
export function turnOf(given: unknown, name: string): Turn {
  if (!isObject(given)) throw new Error(`${name} is not an object with a role and a content`);
  const fields = Object.fromEntries(Object.entries(given).filter(([, each]) => each !== null));
  const take = (...keys: string[]) => {
    const key = keys.find((each) => each in fields) ?? '';
    const value = fields[key];
    delete fields[key];
    return value;
  };
  const speaker = take('role', 'from');
  const body = take('content', 'value');
  const role = shareGptRoles.get(speaker) ?? speaker;
  if (typeof role !== 'string' || !roles.includes(role))
    throw new Error(`${name} has an unknown role${quotationOf(role)}, and not one of ${roles.join(', ')}`);

  let isTrained = true;
  for (const key of trainingFlags.filter((each) => each in fields)) {
    const flag = flagOf(fields[key]);
    if (flag === undefined)
      throw new Error(`the ${key} of ${name} is not 0, 1 or a boolean${quotationOf(fields[key])}`);
    isTrained &&= flag;
    // Only assistant messages count toward the loss, so a flag such as `train: true` has no effect on other roles. In
    // that case, leave the flag in `fields`, so that it is reported as unused.
    if (role === 'assistant' || !flag) take(key);
  }

  const parts = speaker === 'function_call' ? functionCallParts(body) : body;
  const { text, thought, calls } = contentOf(parts, name);
  const reasoning = take(...reasoningKeys) ?? '';
  if (typeof reasoning !== 'string') throw new Error(`the reasoning of ${name} is not a string`);
  const toolCalls = [jsonOf(take('tool_calls', 'function_call')) ?? [], calls].flat().map((call) => callOf(call, name));
  const extras = {
    ...(reasoning + thought !== '' && { reasoning_content: reasoning + thought }),
    ...(toolCalls.length > 0 && { tool_calls: toolCalls }),
  };
  if (body === undefined && Object.keys(extras).length === 0) throw new Error(`the content of ${name} is missing`);
  const isRawOutput = role === 'assistant' && (reasoning + thought).trim() === '' && hasOnlyThinkEnd(text);
  return { message: { ...fields, role, content: text, ...extras }, isTrained, ...(isRawOutput && { isRawOutput }) };
}

/** Parses a `function_call` message of ShareGPT. Its text is the call as JSON, optionally preceded by reasoning. */
function functionCallParts(body: unknown): Fields[] {
  const { reasoning, answer } = typeof body === 'string' ? splitReasoning(body) : { reasoning: '', answer: body };
  return [
    { type: 'reasoning', value: reasoning },
    { type: 'tool_call', value: answer },
  ];
}

const partKinds = new Map<unknown, 'text' | 'thought'>([
  ...['text', 'input_text', 'output_text'].map((type) => [type, 'text'] as const),
  ...['reasoning', 'thinking'].map((type) => [type, 'thought'] as const),
]);

function contentOf(content: unknown = '', name: string): { text: string; thought: string; calls: unknown[] } {
  const result = { text: '', thought: '', calls: [] as unknown[] };
  if (Array.isArray(content) && content.length > 0 && content.every((part) => typeof part === 'string'))
    throw new Error(
      `the content of ${name} is a list of strings, which may be lines or alternatives; join it into one`,
    );
  for (const part of [content].flat()) {
    const { type = 'text', text, thinking, value } = isObject(part) ? part : ({ text: part } as Fields);
    // Reject an object that has no `type`, such as a tool's result. Otherwise its fields could be silently dropped.
    if (isObject(part) && !('type' in part) && Object.keys(part).join() !== 'text')
      throw new Error(`the content of ${name} has an object without a type; write it as a string of JSON`);
    const body = text ?? thinking ?? value;
    const kind = partKinds.get(type);
    if (type === 'tool_call') result.calls = result.calls.concat(jsonOf(body));
    else if (kind === undefined)
      throw new Error(
        `${name} has a part of another type than text${quotationOf(type)}, but only training on text is supported; images, audio and video are out of scope, so remove such rows`,
      );
    else if (typeof body === 'string') result[kind] += body;
    else throw new Error(`the content of ${name} is not a string or a list of text parts`);
  }
  return result;
}

/** Normalizes a tool call. Arguments in a JSON string are parsed, so that chat templates do not encode them twice. */
function callOf(given: unknown, name: string): ToolCall {
  const call = isObject(given) && 'function' in given ? given : { type: 'function', function: given };
  // Llama 3, LangChain and Anthropic have other names for the arguments.
  const { parameters, args, input, ...called } = isObject(call['function']) ? call['function'] : {};
  if (typeof called['name'] !== 'string') throw new Error(`a tool call of ${name} has no name${quotationOf(given)}`);
  const other = parameters ?? args ?? input;
  if (!('arguments' in called) && other === undefined) return call as unknown as ToolCall;
  const values = jsonOf(called['arguments'] ?? other) ?? {};
  if (!isDict(values))
    throw new Error(`the arguments of a tool call of ${name} are not an object${quotationOf(values)}`);
  return { ...call, function: { ...called, name: called['name'], arguments: values } };
}

/** If `cell` is a string with a JSON list or object, parses it. Returns undefined for null and for an empty string. */
export function jsonOf(cell: unknown): unknown {
  if (typeof cell !== 'string') return cell ?? undefined;
  if (/^(\[?\{'|\['\{)/.test(cell))
    throw new Error("a cell is in Python's notation, as to_csv writes lists; save the data with to_json or to_parquet");
  return /^\s*[[{]|^null$/.test(cell) ? (fromJson(cell) ?? undefined) : cell || undefined;
}

export interface Chat {
  kind: 'chat';
  turns: readonly Turn[];
  /** Extra variables for the chat template, such as `tools`. */
  variables: Readonly<Record<string, unknown>>;
}

export const isTrainedAnswer = ({ message, isTrained }: Turn): boolean => isTrained && message.role === 'assistant';

/** The number of a chat's messages that come before its first trained answer. */
export const promptLengthOf = ({ turns }: Chat): number => turns.findIndex(isTrainedAnswer);

export function commonLength<T>(a: ArrayLike<T>, b: ArrayLike<T>): number {
  let length = 0;
  while (length < a.length && a[length] === b[length]) length++;
  return length;
}

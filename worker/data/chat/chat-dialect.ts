import { ProgramError } from '../../errors/program-error.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { toJson } from '../files/python-values.ts';
import { sourceOf } from '../tokenizer/tokenizer.ts';
import { type Chat, commonLength, type Message, reasoningKeys, splitReasoning, type Turn } from './messages.ts';

export type TemplateTokens = Pick<Tokenizer, 'eosTokenId' | 'stopTokenIds' | 'specialTokens'>;
export type Variables = Chat['variables'];
export type Render = (messages: readonly object[], variables?: Variables, addsGenerationPrompt?: boolean) => string;

/** How a template formats the assistant's turns. It is detected by rendering short test chats. */
export interface Dialect {
  /** The text that follows every answer, whether or not the answer is the last message. */
  afterAnswers: string;
  /** The text between an answer and the next answer. */
  afterFirstAnswer: string;
  /** The text that follows an answer that is the last message. */
  afterLastAnswer: string;
  /** The text after the tools' names in a last turn with two tool calls, or with one if the template allows no more. */
  calls: string;
  /** What the template writes after a turn's content, such as `<|im_end|>\n`. */
  terminator: string;
  suffix: string;
  /** The id of the last token of `terminator`, if that token is special. */
  endId: number | undefined;
  /** The special token that ends a turn with tool calls, such as Harmony's `<|call|>`. */
  callEndId: number | undefined;
  stops: string[];
  /** Puts reasoning into the message fields that the template reads. Undefined if reasoning belongs in `content`. */
  withReasoning: ReasoningForm | undefined;
  /** Whether the template has a place for reasoning: a message's field, or `<think>` tags. */
  hasThoughts: boolean;
  /** What a raw output needs before it, so that the template itself reads its reasoning. Undefined if nothing helps. */
  rawOpening: string | undefined;
  /** Whether the model reasons in a channel that the template writes only beside tool calls, as Gemma 4's first do. */
  losesThoughts: boolean;
  /** The marker with which a chat begins, after any BOS. */
  firstMarker: string | undefined;
  /** The text between a user's message and the answer, if it has a marker or a colon. */
  beforeAnswer: string | undefined;
  /** The tags that the template writes around a tool's result, such as `<tool_response>`. */
  resultTags: readonly [opening: string, closing: string] | undefined;
  /** Whether the template expects the arguments of a tool call as JSON text, and not as an object. */
  hasTextArguments: boolean;
}

type ReasoningForm = (reasoning: string, content: string) => object;

const reasoningForms: ReasoningForm[] = [
  ...reasoningKeys.map((key) => (reasoning: string, content: string) => ({ [key]: reasoning, content })),
  (thinking, text) => ({ content: [{ type: 'thinking', thinking }, ...(text ? [{ type: 'text', text }] : [])] }),
];

/** A Unicode noncharacter, which is reserved for internal use and should not occur in text. */
export const sentinel = '\ufdd0';
/** A made-up word for test chats. Unlike the `sentinel` character, this word is never escaped by a template. */
const probeWord = 'qzprobezq';
const thinkOpening = '<think>\n';
export const thinkingOn = { enable_thinking: true, thinking: true };

/**
 * Matches a marker such as `<|im_end|>` or `<end_of_turn>` at the start of a text. A closing tag such as `</answer>` is
 * not a marker, because it is part of the answer's format. The exception is `</s>`, the EOS token of Llama 2.
 */
export const leadingMarker = /^(<\/s>|<[^<>\s/][^<>\s]*>)/;

/** The pattern of a tag in angle or square brackets. */
const tag = String.raw`(<[^<>\s]+>|\[[^[\]\s]+\])`;

const user = { role: 'user', content: 'Hello' };
const assistant = { role: 'assistant', content: sentinel };

/**
 * Detects the dialect of a template.
 * @param render renders a test chat with the template, and throws if the template raises an error
 * @throws ProgramError if the template does not write each answer exactly once, and Error if it rejects a simple chat
 */
export function probeDialect(
  render: (messages: readonly object[], addsGenerationPrompt?: boolean) => string,
  source: string,
  tokenizer: Tokenizer,
  tokens: TemplateTokens,
): Dialect {
  const tryRender = (messages: readonly object[], addsGenerationPrompt = false) => {
    try {
      return render(messages, addsGenerationPrompt);
    } catch {
      return '';
    }
  };
  const parts = render([user, assistant, user, assistant]).split(sentinel);
  if (parts.length !== 3) {
    const problem = "the chat template does not write the text of each of the assistant's messages exactly once";
    throw new ProgramError('badData', `${problem}; set chatTemplate to another one`);
  }
  const endIdOf = (text: string) =>
    tokenizer
      .encode(text.trim(), { addSpecialTokens: false })
      .slice(-1)
      .find((id) => sourceOf(tokenizer)?.specials.has(id) || /^<.+>$/.test(tokenizer.decode([id])));
  const afterFirstAnswer = parts[1]!;
  const afterChat = parts[2]!;
  const extraPrompt = extraGenerationPrompt(afterChat, tryRender([user], true));
  const withoutExtraPrompt = (text: string) =>
    text.endsWith(extraPrompt) ? text.slice(0, text.length - extraPrompt.length) : text;
  const afterLastAnswer = withoutExtraPrompt(afterChat);
  const afterBoth = commonStart(afterFirstAnswer, afterLastAnswer);
  const terminator = [afterBoth, afterLastAnswer].find((text) => endIdOf(text) !== undefined) ?? afterBoth;
  const endId = endIdOf(terminator);
  const call = { id: 'call00000', type: 'function', function: { name: probeWord, arguments: {} } };
  const textAfterCalls = (tool_calls: object[]) => {
    const text = tryRender([user, { ...assistant, content: '', tool_calls }]);
    return withoutExtraPrompt(text).split(probeWord).slice(1).join('');
  };
  const calls = textAfterCalls([call, call]);
  const lastId = endIdOf(calls);
  // Check whether the last token ends the whole turn, or only one tool call. The test chat has two tool calls, so a
  // token that ends the whole turn occurs once, while a token that ends each call occurs twice.
  const isEnd = tokenizer.encode(calls, { addSpecialTokens: false }).filter((id) => id === lastId).length === 1;
  const callEndId = isEnd && endId !== undefined ? lastId : undefined;
  const { eosTokenId, stopTokenIds = [] } = tokens;
  const stopIds = [eosTokenId, endId, callEndId, ...stopTokenIds].filter((id) => id !== undefined);
  const isRendered = (fields: object) => {
    const text = tryRender([user, { ...assistant, ...fields }]);
    // If a template does not support structured content, it prints the raw object, including the key `thinking`. Such
    // output does not count as rendered.
    return text.includes(probeWord) && !/["']thinking["']/.test(text);
  };
  const calling = (values: unknown) => ({
    tool_calls: [{ ...call, function: { name: 'f', arguments: values } }],
  });
  const opening = parts[0]!.replace(tokens.specialTokens?.['bos_token'] ?? '', '').trimStart();
  const beforeAnswer = opening
    .split(user.content)
    .at(-1)!
    .replace(/<\/?think>.*/s, '')
    .trim();
  const result = { role: 'tool', name: probeWord, tool_call_id: call.id, content: sentinel };
  const withResult = tryRender([user, { ...assistant, content: '', tool_calls: [call] }, result], true);
  const [, openingTag, closingTag] = new RegExp(String.raw`${tag}\s*${sentinel}\s*${tag}`).exec(withResult) ?? [];
  return {
    afterAnswers: afterBoth,
    afterFirstAnswer,
    afterLastAnswer,
    calls: calls || textAfterCalls([call]),
    terminator,
    suffix: afterChat.slice(terminator.length),
    endId,
    callEndId,
    stops: stopIds.map((id) => tokenizer.decode([id]).trim()).filter((stop) => stop !== ''),
    ...probeReasoning(isRendered, tryRender, source),
    firstMarker: new RegExp(`^${tag}`).exec(opening)?.[0],
    beforeAnswer: new RegExp(`${tag}|\\w{4}:`).test(beforeAnswer) ? beforeAnswer : undefined,
    resultTags: openingTag === undefined ? undefined : [openingTag, closingTag!],
    hasTextArguments: !isRendered(calling({ a: probeWord })) && isRendered(calling(`{"a": "${probeWord}"}`)),
  };
}

/** @param isRendered whether the template writes the probe word from these fields of an answer */
function probeReasoning(
  isRendered: (fields: object) => boolean,
  tryRender: (messages: readonly object[], addsGenerationPrompt?: boolean) => string,
  source: string,
): Pick<Dialect, 'withReasoning' | 'hasThoughts' | 'rawOpening' | 'losesThoughts'> {
  const withReasoning = reasoningForms.find((form) => isRendered(form(probeWord, 'a')));
  const readsRawOutput = (start: string) => {
    const text = tryRender([user, { ...assistant, content: `${start}${probeWord}\n</think>\n\na` }]);
    const answer = text.slice(text.lastIndexOf(user.content));
    return answer.match(/<\/?think>/g)?.length === 2 && new RegExp(String.raw`<think>\s*${probeWord}`).test(answer);
  };
  const promptOpensThought = tryRender([user], true).endsWith(thinkOpening);
  return {
    withReasoning,
    hasThoughts: withReasoning !== undefined || source.includes('think>') || source.includes('<|channel>'),
    rawOpening: (promptOpensThought ? ['', thinkOpening] : ['']).find(readsRawOutput),
    losesThoughts: withReasoning === undefined && source.includes('<|channel>'),
  };
}

/**
 * Returns the generation prompt if the template appends it to a finished chat too, and otherwise an empty string. The
 * first template of Llama 3.1 does so. That generation prompt starts the next turn, and so must not be taken for the
 * end of the last turn.
 * @param afterChat the text that follows the last answer of a chat
 * @param prompt a rendered user's message with its generation prompt
 */
function extraGenerationPrompt(afterChat: string, prompt: string): string {
  const text = afterChat.trimStart();
  const [endMarker] = leadingMarker.exec(text) ?? [];
  if (endMarker === undefined) return '';
  const afterMarker = text.slice(endMarker.length).trimStart();
  return prompt.endsWith(afterMarker) ? afterMarker : '';
}

/** The common prefix of two texts. It never ends inside a marker such as `<|end|>`. */
export function commonStart(a: string, b: string): string {
  return a.slice(0, commonLength(a, b)).replace(/<[^<>\s]*$|\[[^[\]\s]*$/, '');
}

/** Gives a raw output its `<think>`, if the template has a place for reasoning. Returns any other turn itself. */
export function withOpeningTag(turn: Turn, { hasThoughts }: Dialect): Turn {
  if (!turn.isRawOutput || !hasThoughts) return turn;
  return { ...turn, message: { ...turn.message, content: thinkOpening + turn.message.content } };
}

/** Returns a tool's result without the tags that the template writes around it, or undefined if it lacks them. */
export function unwrappedResult({ role, content }: Message, { resultTags }: Dialect): string | undefined {
  if (role !== 'tool' || resultTags === undefined) return undefined;
  const [opening, closing] = resultTags;
  const text = content.trim();
  return text.startsWith(opening) && text.endsWith(closing)
    ? text.slice(opening.length, -closing.length).trim()
    : undefined;
}

/**
 * Puts an answer's reasoning, the arguments of its tool calls, and a tool's result into the form that the template
 * reads.
 * @throws ProgramError if the answer has reasoning that the template cannot put into the model's place for it
 */
export function inDialect({ message, isRawOutput }: Turn, dialect: Dialect): Message {
  const { withReasoning, rawOpening, hasTextArguments } = dialect;
  if (message.role !== 'assistant')
    return { ...message, content: unwrappedResult(message, dialect) ?? message.content };
  const { reasoning_content: given = '', ...rest } = message;
  const calls = hasTextArguments && {
    tool_calls: message.tool_calls?.map((call) => ({
      ...call,
      function: { ...call.function, arguments: toJson(call.function.arguments ?? {}) },
    })),
  };
  const plain = { ...rest, ...(message.tool_calls && calls) } as Message;
  const { reasoning, answer } = splitReasoning(message.content);
  const all = [given, reasoning].filter((each) => each.trim() !== '').join('\n');
  if (dialect.losesThoughts && all !== '') {
    const problem = 'the data has reasoning, but this early chat template of Gemma 4 writes it only beside tool calls';
    const advice = "take the model's newest revision, or set chatTemplate to the publisher's model";
    throw new ProgramError('badData', `${problem}; ${advice}`);
  }
  // A raw output keeps the white space that the model has generated, as far as the template allows.
  if (isRawOutput && rawOpening !== undefined && (all !== '' || withReasoning === undefined))
    return { ...plain, content: message.content.replace(thinkOpening, rawOpening) };
  if (withReasoning === undefined)
    return given.trim() === ''
      ? plain
      : { ...plain, content: `<think>\n${given.trim()}\n</think>\n\n${message.content}` };
  return { ...plain, content: answer, ...(all !== '' && withReasoning(all, answer)) };
}

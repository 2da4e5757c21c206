import { ProgramError } from '../../program/program-error.ts';
import type { Chat, Message } from './documents.ts';
import { compileJinja, type Render } from './jinja.ts';

/*
 * A template with `{% generation %}` tags says which text is the assistant's. Most have none. Rendering ever longer
 * prefixes of a chat does not find its turns, because a template such as Qwen3's renders a turn differently once
 * another follows. Instead, the whole chat is rendered again with a placeholder for each of the assistant's messages.
 * What surrounds the placeholders must occur in the real text in exactly one way, and the gaps are the turns.
 */

/** Offsets into a text. The end is exclusive. */
export type Span = readonly [start: number, end: number];

/** What a template writes around the content of an assistant's message, and the model must generate too. */
interface TurnFrame {
  /** Between the generation prompt and the content, such as an empty reasoning block. Longest first. */
  leads: string[];
  /** After the content, such as `<|im_end|>\n`. */
  terminator: string;
}

/** Unicode reserves these noncharacters for internal use. */
const [opening, closing, placeholder] = ['\ufdd0', '\ufdd1', '\ufdd2'];
const generationTag = /\{%(-?)\s*(end)?generation\s*(-?)%\}/g;
const maskAdvice =
  'set chatTemplate to a template with {% generation %} tags, or set assistantOnlyLoss to false to train on all tokens';

export class ChatTemplate {
  readonly #plain: Render;
  readonly #tagged: Render | undefined;
  readonly #specialTokens: Readonly<Record<string, string>>;
  readonly #hasToolCalls: boolean;
  readonly #frames = new Map<string, TurnFrame>();

  /**
   * @param specialTokens variables such as `bos_token`
   * @throws ProgramError if the template is not valid Jinja
   */
  constructor(source: string, specialTokens: Readonly<Record<string, string>> = {}) {
    // A block keeps the tag's control of white space.
    const replaceTags = (open: string, close: string) =>
      source.replaceAll(
        generationTag,
        (_, left, end, right) => `{%${left} if true %}${end ? close : open}{% endif ${right}%}`,
      );
    try {
      this.#plain = compileJinja(replaceTags('', ''));
      this.#tagged = source.search(generationTag) < 0 ? undefined : compileJinja(replaceTags(opening, closing));
    } catch (cause) {
      const problem = `the chat template is invalid: ${(cause as Error).message}`;
      throw new ProgramError('badBatch', `${problem}; set chatTemplate to another one`, { cause });
    }
    this.#specialTokens = specialTokens;
    this.#hasToolCalls = source.includes('tool_calls');
  }

  /** Like `apply_chat_template` of transformers. Throws if the template raises an error. */
  render(messages: readonly Message[], variables: Chat['variables'] = {}, template = this.#plain): string {
    try {
      return template({ add_generation_prompt: false, tools: null, ...this.#specialTokens, ...variables, messages });
    } catch (cause) {
      const problem = `the chat template raises an error: ${(cause as Error).message}`;
      throw new Error(`${problem}; change the messages or set chatTemplate`, { cause });
    }
  }

  /**
   * Many templates skip the roles and fields that they do not know. Throws if that has happened to a chat.
   * @param text the rendered chat
   */
  requireComplete({ messages, variables }: Chat, text: string): void {
    const leftOut = (part: string) =>
      new Error(`the chat template leaves out ${part}; change the messages or set chatTemplate`);
    const calling = messages.findIndex(({ tool_calls: calls }) => Array.isArray(calls) && calls.length > 0);
    if (calling >= 0 && !this.#hasToolCalls) throw leftOut(`the tool_calls of message ${calling + 1}`);
    // A template may also escape or edit a message, so one that does not occur is rendered again with a mark.
    const mark = (at: number) => `${opening}${at}${closing}`;
    const isAbsent = messages.map(({ role, content }) => role !== 'assistant' && !text.includes(content.trim()));
    if (!isAbsent.includes(true)) return;
    const marked = messages.map((each, at) => (isAbsent[at] ? { ...each, content: each.content + mark(at) } : each));
    const rendered = this.render(marked, variables);
    const missing = messages.findIndex((_, at) => isAbsent[at] && !rendered.includes(mark(at)));
    if (missing >= 0) throw leftOut(`message ${missing + 1} (${messages[missing]!.role})`);
  }

  /**
   * The assistant's turns after the chat's prompt, from the end of the generation prompt through the terminator.
   * @param text the rendered chat
   * @throws ProgramError if the turns of no chat can be found with this template, and Error if those of this one cannot
   */
  assistantSpans({ messages, promptMessages, variables }: Chat, text: string): Span[] {
    const isAssistant = ({ role }: Message) => role === 'assistant';
    const turns = messages.filter(isAssistant).length;
    const promptTurns = messages.slice(0, promptMessages).filter(isAssistant).length;
    let spans: Span[] | undefined;
    if (this.#tagged !== undefined) {
      spans = taggedSpans(this.render(messages, variables, this.#tagged), text);
      if (promptTurns > 0 && spans?.length !== turns) spans = undefined;
    } else {
      const frame = this.#frame(variables);
      const emptied = messages.map((each) => (isAssistant(each) ? { role: each.role, content: placeholder } : each));
      const parts = this.render(emptied, variables).split(placeholder);
      if (parts.length === turns + 1)
        spans = gapsBetween(withoutFrames(parts, frame, isAssistant(messages.at(-1)!)), text);
    }
    if (spans === undefined)
      throw new Error(`the assistant's turns cannot be found in the rendered chat; ${maskAdvice}`);
    return spans.slice(promptTurns);
  }

  #frame(given: Chat['variables']): TurnFrame {
    const variables = { ...given, tools: null };
    const key = JSON.stringify(variables);
    const frame = this.#frames.get(key) ?? this.#probe(variables);
    if (this.#frames.size < 64) this.#frames.set(key, frame);
    return frame;
  }

  #probe(variables: Chat['variables']): TurnFrame {
    const afterEach = (length: number, add_generation_prompt = false) => {
      const messages = Array.from({ length }, (_, at) => ({
        role: at % 2 ? 'assistant' : 'user',
        content: placeholder,
      }));
      const parts = this.render(messages, { ...variables, add_generation_prompt }).split(placeholder);
      if (parts.length !== length + 1) throw unmaskable('does not write each message exactly once');
      return parts.slice(1);
    };
    const cue = afterEach(1, true)[0]!;
    const [beforeEarlier, afterEarlier, beforeLast, afterLast] = afterEach(4) as [string, string, string, string];
    const terminator = commonStart(afterEarlier, afterLast);
    if (terminator === '') throw unmaskable("has no text that ends the assistant's turns");
    if (cue.trim() !== '' && afterLast !== terminator && afterLast.endsWith(cue))
      throw unmaskable('always appends a generation prompt');
    const leads = [beforeEarlier, beforeLast].map((before) => before.slice(commonStart(before, cue).length));
    // Without a generation prompt, the header of a turn cannot be told from its content.
    if (cue === afterEach(1)[0] && leads[0]!.trim() !== '') throw unmaskable('has no generation prompt');
    return { leads: leads.sort((a, b) => b.length - a.length), terminator };
  }
}

function unmaskable(reason: string): ProgramError {
  return new ProgramError(
    'badBatch',
    `the assistant's turns cannot be found: the chat template ${reason}; ${maskAdvice}`,
  );
}

/** The common prefix, without the start of a marker such as `<|end|>` in which the texts differ. */
function commonStart(a: string, b: string): string {
  let length = 0;
  while (length < a.length && a[length] === b[length]) length++;
  return a.slice(0, length).replace(/<[^<>\s]*$|\[[^[\]\s]*$/, '');
}

function taggedSpans(marked: string, text: string): Span[] | undefined {
  const spans: Span[] = [];
  let [plain, start] = ['', 0];
  for (const part of marked.split(/([\ufdd0\ufdd1])/)) {
    if (part === opening) start = plain.length;
    else if (part === closing) spans.push([start, plain.length]);
    else plain += part;
  }
  return plain === text ? spans : undefined;
}

/** Reduces the texts around the placeholders to what the model does not generate. */
function withoutFrames(parts: string[], { leads, terminator }: TurnFrame, endsWithTurn: boolean): string[] {
  return parts.map((part, at) => {
    const rest = at > 0 && part.startsWith(terminator) ? part.slice(terminator.length) : part;
    if (at === parts.length - 1) return endsWithTurn ? '' : rest;
    return rest.slice(0, rest.length - (leads.find((lead) => rest.endsWith(lead))?.length ?? 0));
  });
}

/** Undefined unless the text consists of the parts and gaps between them in exactly one way. */
function gapsBetween(parts: readonly string[], text: string): Span[] | undefined {
  if (!text.startsWith(parts[0]!) || !text.endsWith(parts.at(-1)!)) return undefined;
  const latest = parts.map(() => text.length - parts.at(-1)!.length);
  for (let at = parts.length - 2; at > 0; at--)
    latest[at] = text.lastIndexOf(parts[at]!, latest[at + 1]! - parts[at]!.length);
  const spans: Span[] = [];
  for (let at = 1, start = parts[0]!.length; at < parts.length; at++) {
    const end = latest[at]!;
    if (end < start || (at < parts.length - 1 && text.indexOf(parts[at]!, start) !== end)) return undefined;
    spans.push([start, end]);
    start = end + parts[at]!.length;
  }
  return spans;
}

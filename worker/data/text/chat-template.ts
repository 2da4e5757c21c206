import { ProgramError } from '../../program/program-error.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { type Chat, commonLength } from './documents.ts';
import { compileJinja, type Render } from './jinja.ts';
import { type Message, reasoningKeys, splitReasoning } from './messages.ts';
import { maxRowBytes } from './rows.ts';
import { sourceOf } from './tokenizer.ts';

/*
 * A turn is trained as it is generated. Its prompt is the rendering of the messages before it, with the generation
 * prompt, and its completion is what the template adds for the turn when that is the last message. A turn shares the
 * sequence of the next one if that one's prompt begins with its prompt and completion. If the template has rewritten
 * it, as Qwen3's removes earlier reasoning, it gets a sequence of its own.
 */

/** Offsets into a text. The end is exclusive. */
type Span = readonly [start: number, end: number];

/** A text, and its parts that are trained. */
export interface LabelledText {
  text: string;
  spans: Span[];
}

export type TemplateTokens = Pick<Tokenizer, 'eosTokenId' | 'stopTokenIds' | 'specialTokens'>;
type Variables = Chat['variables'];

interface Generation {
  prompt: string;
  /** Ends with a stop token, and perhaps white space. */
  completion: string;
  /** What the template writes after a whole chat, such as the EOS of Phi. */
  suffix: string;
}

/** How a template writes the assistant's turns, as short probe chats show. */
interface Dialect {
  /** After the content, such as `<|im_end|>\n`. */
  terminator: string;
  suffix: string;
  /** The terminator's last token, if that is a special one. */
  endId: number | undefined;
  /** The texts of all tokens at which generation stops. */
  stops: string[];
  /** The fields of a message with reasoning. Undefined if the template expects it in the content. */
  withReasoning: ReasoningForm | undefined;
  hasTextArguments: boolean;
}

type ReasoningForm = (reasoning: string, content: string) => object;

const reasoningForms: ReasoningForm[] = [
  ...reasoningKeys.map((key) => (reasoning: string, content: string) => ({ [key]: reasoning, content })),
  (thinking, text) => ({ content: [{ type: 'thinking', thinking }, ...(text ? [{ type: 'text', text }] : [])] }),
];

/** Unicode reserves these noncharacters for internal use. */
const [mark, otherMark] = ['\ufdd0', '\ufdd1'];
const thinkingOn = { enable_thinking: true, thinking: true };
/** Each trained turn renders all messages before it. */
const maxRenderedMessages = 1_000_000;
const advice = 'change the messages or set chatTemplate';

export class ChatTemplate {
  readonly #render: Render;
  readonly #tokenizer: Tokenizer;
  readonly #tokens: TemplateTokens;
  readonly #words: ReadonlySet<string>;
  #dialect: Dialect | undefined;

  /** @throws ProgramError if the template is not valid Jinja */
  constructor(source: string, tokenizer: Tokenizer, tokens: TemplateTokens = tokenizer) {
    try {
      // A block keeps the tag's control of white space.
      const untagged = source.replaceAll(/\{%(-?)\s*(?:end)?generation\s*(-?)%\}/g, '{%$1 if true %}{% endif $2%}');
      this.#render = compileJinja(untagged);
    } catch (cause) {
      const problem = `the chat template is invalid: ${(cause as Error).message}`;
      throw new ProgramError('badBatch', `${problem}; set chatTemplate to another one`, { cause });
    }
    this.#tokenizer = tokenizer;
    this.#tokens = tokens;
    this.#words = new Set(source.match(/\w+/g));
  }

  /** Like `apply_chat_template` of transformers. Throws if the template raises an error. */
  render(messages: readonly object[], variables: Variables = {}, add_generation_prompt = false): string {
    try {
      return this.#render({
        tools: null,
        ...this.#tokens.specialTokens,
        ...variables,
        add_generation_prompt,
        messages,
      });
    } catch (cause) {
      throw new Error(`the chat template raises an error: ${(cause as Error).message}; ${advice}`, { cause });
    }
  }

  /** The special token with which the template ends the assistant's turns. Throws if it cannot render a simple chat. */
  endOfTurn(): number | undefined {
    return this.#probe({}).endId;
  }

  /** The keys of a chat's messages and its variables that the template never mentions. */
  unusedKeys({ turns, variables }: Chat): string[] {
    const isUnused = (key: string) => !this.#words.has(key) && !/^(role|content|reasoning_content)$/.test(key);
    const ofMessage = ({ message }: Chat['turns'][number]) =>
      Object.keys(message).flatMap((key) => (isUnused(key) ? `${key} of ${message.role} messages` : []));
    return [...Object.keys(variables).filter(isUnused), ...turns.flatMap(ofMessage)];
  }

  /**
   * The sequences in which each trained turn of the assistant is labelled once.
   * @param trainsAllRoles whether the trained messages that lead to such a turn are labelled with it
   * @throws ProgramError if the template can render no chat, and Error if it cannot render all of this one
   */
  sequences({ turns, variables }: Chat, trainsAllRoles: boolean): LabelledText[] {
    const dialect = (this.#dialect ??= this.#probe(variables));
    const isAnswer = turns.map(({ message }) => message.role === 'assistant');
    if (isAnswer.filter(Boolean).length * turns.length > maxRenderedMessages)
      throw new Error(`the chat has too many messages (${turns.length}); divide it`);
    const calling = this.#words.has('tool_calls') ? -1 : turns.findIndex(({ message }) => message.tool_calls);
    const messages = turns.map(({ message }) => inDialect(message, dialect));
    const sequences: LabelledText[] = [];
    // The message after the last trained turn, and the characters of all sequences.
    let [next, length] = [0, 0];
    let suffix = '';
    for (const [at, { message, isTrained }] of turns.entries()) {
      if (!isAnswer[at] || !isTrained) continue;
      if (calling >= 0 && calling <= at) throw leftOut(`the tool_calls of message ${calling + 1}`);
      const generation = this.#generation(messages, at, message, variables);
      const { prompt, completion } = generation;
      const open = sequences.at(-1);
      const previous = open && beginsWith(prompt, open.text) ? sequences.pop() : undefined;
      // A template may escape or edit a message, so one that does not occur is rendered again with a mark.
      const offsetOf = (index: number) =>
        this.render(marked(messages.slice(0, at), index), variables, true).indexOf(mark);
      for (let index = next; index < at; index++)
        if (!isAnswer[index] && prompt.lastIndexOf(turns[index]!.message.content.trim()) < 0 && offsetOf(index) < 0)
          throw leftOut(`message ${index + 1} (${turns[index]!.message.role})`);
      let start = prompt.length;
      // The first of the trained messages that lead to this turn.
      const first = turns.findLastIndex((turn, index) => index < at && (isAnswer[index] || !turn.isTrained)) + 1;
      if (trainsAllRoles && first < at)
        start = first === 0 ? 0 : previous && first === next ? previous.text.length : Math.max(0, offsetOf(first));
      const text = prompt + completion;
      sequences.push({ text, spans: [...(previous?.spans ?? []), [start, text.length]] });
      length += text.length - (previous?.text.length ?? 0);
      if (length > 4 * maxRowBytes) throw new Error(`the chat's sequences exceed ${maxRowBytes >> 18} MiB; divide it`);
      [next, suffix] = [at + 1, generation.suffix];
    }
    const last = sequences.at(-1);
    if (last === undefined || isAnswer.includes(true, next)) return sequences;
    // What follows the last answer stays, as in transformers.
    const whole = next === turns.length ? last.text + suffix : this.render(messages, variables);
    if (!beginsWith(whole, last.text)) return sequences;
    if (trainsAllRoles && turns.slice(next).every(({ isTrained }) => isTrained))
      last.spans.push([last.text.length, whole.length]);
    last.text = whole;
    return sequences;
  }

  /** Tries the ways to render message `at` until one keeps all of `original`. */
  #generation(messages: readonly Message[], at: number, original: Message, variables: Variables): Generation {
    const { reasoning, answer } = splitReasoning(original.content);
    const thoughts = [original.reasoning_content ?? '', reasoning];
    const hasReasoning = thoughts.join('') !== '';
    const attempts = [() => this.#split(messages, at, variables, hasReasoning)];
    // Only a model that was asked to think writes reasoning.
    if (hasReasoning) attempts.push(() => this.#split(messages, at, { ...thinkingOn, ...variables }, true));
    // DeepSeek-R1's template removes the reasoning even from the last turn, unless it does not recognize its end.
    if (hasReasoning && this.#dialect!.withReasoning === undefined)
      attempts.push(() => {
        const content = messages[at]!.content.replaceAll('</think>', otherMark);
        const hidden = this.#split(messages.with(at, { ...messages[at]!, content }), at, variables, true);
        return hidden && { ...hidden, completion: hidden.completion.replaceAll(otherMark, '</think>') };
      });
    const calls = (original.tool_calls ?? []).flatMap(({ function: called }) => [
      called.name,
      // A template may escape a value, but not its words.
      ...Object.entries<unknown>(called.arguments ?? {})
        .flat()
        .flatMap((each) => (typeof each === 'string' ? (each.slice(0, 64).match(/\w+/g) ?? []) : [])),
    ]);
    const parts = { reasoning: thoughts, content: [answer], tool_calls: calls };
    let lost = 'reasoning';
    for (const attempt of attempts) {
      const generation = attempt();
      if (generation === undefined) continue;
      const missing = Object.entries(parts).find(([, all]) => !all.every((part) => has(generation.completion, part)));
      if (missing === undefined) return this.#stopped(generation);
      [lost] = missing;
    }
    throw leftOut(`the ${lost} of message ${at + 1}`);
  }

  /** Undefined if the turn has reasoning, and the prompt rules that out. */
  #split(messages: readonly Message[], at: number, variables: Variables, hasReasoning: boolean) {
    const renderBoth = (all: readonly Message[]) =>
      [this.render(all.slice(0, at), variables, true), this.render(all.slice(0, at + 1), variables)] as const;
    // A greeting has no prompt, and many templates raise an error until the user has written.
    if (!messages.slice(0, at).some(({ role }) => role === 'user') && typeof messages[at]!.content === 'string') {
      const text = this.render(messages.with(at, { role: 'assistant', content: mark }), variables);
      const completion = messages[at]!.content + this.#dialect!.terminator;
      if (text.includes(mark) && !messages[at]!.tool_calls) return { prompt: text.split(mark)[0]!, completion };
    }
    const [prompt, whole] = renderBoth(messages);
    if (beginsWith(whole, prompt)) return { prompt, completion: whole.slice(prompt.length) };
    // The texts may differ much earlier: Mistral 7B has the system prompt only in a last message. So they are compared
    // from the previous message on.
    const [cue, turn] = renderBoth(marked(messages, at - 1)).map((text) => text.slice(text.lastIndexOf(mark) + 1));
    const { length } = commonStart(cue!, turn!);
    const [prefilled, completion] = [cue!.slice(length), turn!.slice(length)];
    if (hasReasoning) return prefilled.trim() === '' ? { prompt, completion } : undefined;
    const isOpen = prefilled.trimEnd().endsWith('<think>') && !completion.includes('</think>');
    return { prompt, completion: (isOpen ? '\n</think>\n\n' : '') + completion };
  }

  /** A turn that the template does not end with a stop token gets EOS. */
  #stopped({ prompt, completion: all }: Omit<Generation, 'suffix'>): Generation {
    const { terminator, stops } = this.#dialect!;
    const suffix = all.endsWith(terminator + this.#dialect!.suffix) ? this.#dialect!.suffix : '';
    const completion = all.slice(0, all.length - suffix.length);
    if (stops.some((stop) => completion.trimEnd().endsWith(stop))) return { prompt, completion, suffix };
    const [eos = ''] = stops;
    if (eos !== '' && this.#tokenizer.encode(eos, { addSpecialTokens: false }).length > 1)
      throw new ProgramError(
        'badBatch',
        `no token ends the assistant's turns; add ${eos} to the tokenizer's special tokens`,
      );
    return { prompt, completion: completion + eos, suffix: '' };
  }

  #probe(given: Variables): Dialect {
    const variables = { ...given, ...thinkingOn, tools: null };
    const user = { role: 'user', content: 'Hello' };
    const assistant = { role: 'assistant', content: mark };
    const parts = this.render([user, assistant, user, assistant], variables).split(mark);
    if (parts.length !== 3) {
      const problem = "the chat template does not write the text of each of the assistant's messages exactly once";
      throw new ProgramError('badBatch', `${problem}; set chatTemplate to another one`);
    }
    const tokenizer = this.#tokenizer;
    const endIdOf = (text: string) =>
      tokenizer
        .encode(text.trim(), { addSpecialTokens: false })
        .slice(-1)
        .find((id) => sourceOf(tokenizer)?.specials.has(id) || /^<.+>$/.test(tokenizer.decode([id])));
    const last = parts[2]!;
    const common = commonStart(parts[1]!, last);
    const terminator = [common, last].find((text) => endIdOf(text) !== undefined) ?? common;
    const endId = endIdOf(terminator);
    const { eosTokenId, stopTokenIds = [] } = this.#tokens;
    const stopIds = [eosTokenId, endId, ...stopTokenIds].filter((id) => id !== undefined);
    const shows = (fields: object) => {
      try {
        const text = this.render([user, { ...assistant, ...fields }], variables);
        return text.includes(otherMark) && !text.includes('"thinking"');
      } catch {
        return false;
      }
    };
    const calling = (values: unknown) => ({
      tool_calls: [{ id: 'call00000', type: 'function', function: { name: 'f', arguments: values } }],
    });
    return {
      terminator,
      suffix: last.slice(terminator.length),
      endId,
      stops: stopIds.map((id) => tokenizer.decode([id]).trim()).filter((stop) => stop !== ''),
      withReasoning: reasoningForms.find((form) => shows(form(otherMark, 'a'))),
      hasTextArguments: !shows(calling({ a: otherMark })) && shows(calling(`{"a": "${otherMark}"}`)),
    };
  }
}

const leftOut = (part: string) => new Error(`the chat template leaves out ${part}, or changes it; ${advice}`);

/** V8's `startsWith` compares one character at a time. */
export const beginsWith = (text: string, part: string, at = 0) => text.slice(at, at + part.length) === part;

/** Templates trim texts, and some normalize their line breaks. */
function has(text: string, part: string): boolean {
  return text.includes(part.trim()) || text.replaceAll(/\s/g, '').includes(part.replaceAll(/\s/g, ''));
}

/** With a mark at the start of one message. */
function marked(messages: readonly Message[], index: number): Message[] {
  return messages.map((each, at) => (at === index ? { ...each, content: mark + each.content } : each));
}

/** The common prefix, without the start of a marker such as `<|end|>` in which the texts differ. */
function commonStart(a: string, b: string): string {
  return a.slice(0, commonLength(a, b)).replace(/<[^<>\s]*$|\[[^[\]\s]*$/, '');
}

/** Gives an answer's reasoning and tool calls the form that the template reads. */
function inDialect(message: Message, { withReasoning, hasTextArguments }: Dialect): Message {
  if (message.role !== 'assistant') return message;
  const { reasoning_content: given = '', ...rest } = message;
  const calls = hasTextArguments && {
    tool_calls: message.tool_calls?.map((call) => ({
      ...call,
      function: { ...call.function, arguments: toJson({ value: call.function.arguments ?? {} }) },
    })),
  };
  const plain = { ...rest, ...(message.tool_calls && calls) } as Message;
  if (withReasoning === undefined)
    return given === '' ? plain : { ...plain, content: `<think>\n${given.trim()}\n</think>\n\n${message.content}` };
  const { reasoning, answer } = splitReasoning(message.content);
  const all = [given, reasoning].filter((each) => each !== '').join('\n');
  return { ...plain, content: answer, ...(all !== '' && withReasoning(all, answer)) };
}

/** With the spaces of Python's `json.dumps`. */
const toJson = compileJinja('{{ value | tojson }}');

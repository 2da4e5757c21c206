import { ProgramError } from '../../errors/program-error.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import {
  commonStart,
  type Dialect,
  inDialect,
  leadingMarker,
  probeDialect,
  sentinel,
  type TemplateTokens,
  thinkingOn,
  type Variables,
} from './chat-dialect.ts';
import { type Chat, promptLengthOf } from './documents.ts';
import { compileJinja, type Render } from './jinja.ts';
import { type Message, splitReasoning, type Turn } from './messages.ts';
import { entriesOf, isTrue, strip, whiteSpace } from './python-values.ts';
import { maxRowBytes } from './rows.ts';

/*
 * Each assistant turn is trained on the same text that the model sees at inference. A turn's prompt is the rendered
 * earlier messages plus the generation prompt. A turn's completion is the text that the template adds if the turn is
 * the last message. If the next turn's prompt begins with this prompt and completion, both turns share one training
 * sequence. Otherwise the next turn starts a new sequence. This happens with Qwen3, which removes earlier reasoning.
 *
 * With ChatML, a chat of two messages has these parts:
 *
 *   <|im_start|>user\nHi<|im_end|>\n<|im_start|>assistant\nHello<|im_end|>\n
 *   └──────────────────────── prompt ────────────────────┘└─ completion ──┘
 *                                   └─ generation prompt ┘     └terminator┘
 *
 * A template does not report where it writes a message, so a sentinel character is inserted to find the position.
 */

/** Offsets into a text. The end is exclusive. */
type Span = readonly [start: number, end: number];

/** A rendered text. The loss is computed only on `spans`, which are character ranges with an exclusive end. */
export interface LabelledText {
  text: string;
  spans: Span[];
}

interface ChatInDialect extends Pick<Chat, 'turns' | 'variables'> {
  messages: readonly Message[];
}

/** The assistant's message at index `at` of `messages`. */
interface Answer {
  messages: readonly Message[];
  at: number;
  hasReasoning: boolean;
  /** Whether the content that the template is given contains `</think>`. */
  hasThinkEnd: boolean;
  /** The texts that the completion must contain, by the part of the message that they come from. */
  requiredTexts: Record<'reasoning' | 'content' | 'tool_calls', string[]>;
}

interface RenderedTurn {
  prompt: string;
  /** What the model generates for the turn. */
  completion: string;
}

/** A turn whose completion ends with a stop token and optional white space. */
interface Generation extends RenderedTurn {
  /** The text that the template appends after a whole chat. For example, Phi's template appends EOS. */
  suffix: string;
  /** The variables with which the prompt was rendered. */
  variables: Variables;
}

/** One way to render an answer. An answer is trained in the first way that keeps all of its text. */
interface Attempt {
  variables: Variables;
  /** Whether the template is kept from seeing `</think>` in the answer. */
  hidesThinkEnd: boolean;
}

/** Like the sentinel, this marker is a Unicode noncharacter. */
const hiddenThinkEnd = '\ufdd1';
/**
 * The maximum number of messages rendered for one chat. Each assistant turn renders all earlier messages again, so a
 * chat of n messages renders about n² / 2 messages in total.
 */
const maxRenderedMessages = 1_000_000;
/** The maximum total length of the training sequences of one chat, in characters. */
const maxTotalLength = 4 * maxRowBytes;
const advice = 'change the messages or set chatTemplate';

const toolBranch = '{% if tools is none %}\n';
const probeTool = {
  type: 'function',
  function: { name: 'f', description: '', parameters: { type: 'object', properties: {}, required: [] } },
};

/** Combines the named templates `default` and `tool_use` into one that chooses between them as transformers does. */
export function withToolTemplate(plain: string, withTools: string): string {
  // The added line breaks and empty strings keep Jinja from trimming the templates' white space.
  const branch = (template: string) => `${template.replace(/\r?\n$/, '')}{{ '' }}`;
  return `${toolBranch}${branch(plain)}{% else %}\n${branch(withTools)}{% endif %}`;
}

export class ChatTemplate {
  readonly #render: Render;
  readonly #tokenizer: Tokenizer;
  readonly #tokens: TemplateTokens;
  readonly #readsToolCalls: boolean;
  /** Whether the source is from {@link withToolTemplate}. Each of its two templates has its own dialect. */
  readonly #hasToolTemplate: boolean;
  readonly #dialects = new Map<boolean, Dialect>();
  /** The dialect of the chat that is being rendered. */
  #dialect: Dialect | undefined;

  /** @throws ProgramError if the template is not valid Jinja */
  constructor(source: string, tokenizer: Tokenizer, tokens: TemplateTokens = tokenizer) {
    try {
      this.#render = compileJinja(withoutGenerationTags(source));
    } catch (cause) {
      const problem = `the chat template is invalid: ${(cause as Error).message}`;
      throw new ProgramError('badData', `${problem}; set chatTemplate to another one`, { cause });
    }
    this.#tokenizer = tokenizer;
    this.#tokens = tokens;
    this.#readsToolCalls = source.includes('tool_calls');
    this.#hasToolTemplate = source.startsWith(toolBranch);
  }

  /** Like `apply_chat_template` of transformers. Throws if the template raises an error. */
  render(messages: readonly object[], variables: Variables = {}, add_generation_prompt = false): string {
    try {
      return this.#render({
        tools: null,
        documents: null,
        ...this.#tokens.specialTokens,
        ...variables,
        add_generation_prompt,
        messages,
      });
    } catch (cause) {
      throw new Error(`the chat template raises an error: ${(cause as Error).message}; ${advice}`, { cause });
    }
  }

  /** Returns the ids of the special tokens that end an assistant turn. Throws if a simple chat cannot be rendered. */
  endsOfTurns(): number[] {
    const ids = this.#allDialects().flatMap(({ endId, callEndId }) => [endId, callEndId]);
    return ids.filter((id) => id !== undefined);
  }

  /**
   * Returns those of `tokens` that would end an assistant turn, with or without tool calls, if the tokenizer had all of
   * `tokens` as special tokens. Throws if a simple chat cannot be rendered.
   */
  endsOfTurnsAmong(tokens: readonly string[]): string[] {
    const longestFirst = tokens.toSorted((a, b) => b.length - a.length);
    const endOf = (text: string) => {
      // A part of a tag, such as the `>` of `<|im_end|>`, does not end a turn.
      const [lastTag = ''] = /(<[^<>\s]+>|\[[^[\]\s]+\])$/.exec(text.trimEnd()) ?? [];
      return longestFirst.find((token) => text.trimEnd().endsWith(token) && token.length >= lastTag.length);
    };
    const ends = this.#allDialects().flatMap(({ afterAnswers, afterFirstAnswer, afterLastAnswer, calls }) => {
      const callEnd = endOf(calls);
      // A token that occurs twice ends each of the two tool calls, and not the turn.
      const occursOnce = callEnd !== undefined && calls.indexOf(callEnd) === calls.lastIndexOf(callEnd);
      // A template may end earlier turns with another marker than the last turn, as that of gpt-oss does.
      const [earlierEnd] = leadingMarker.exec(afterFirstAnswer.trimStart()) ?? [];
      return [earlierEnd, endOf(afterAnswers) ?? endOf(afterLastAnswer), occursOnce ? callEnd : undefined];
    });
    return tokens.filter((token) => ends.includes(token));
  }

  /**
   * Returns the id of the token that ends an answer without tool calls. That token is EOS if the template writes none.
   * Throws if a simple chat cannot be rendered.
   */
  endOfAnswers(): number | undefined {
    return this.#selectDialect({}).endId ?? this.#tokens.eosTokenId;
  }

  /**
   * Returns the text that follows every answer, such as `<|im_end|>\n`: one text for plain chats, and one for chats
   * with tools. Throws if a simple chat cannot be rendered.
   */
  textsAfterAnswers(): string[] {
    return this.#allDialects().map(({ afterAnswers }) => afterAnswers);
  }

  #allDialects(): Dialect[] {
    const dialects = [this.#selectDialect({})];
    try {
      dialects.push(this.#selectDialect({ tools: [probeTool] }));
    } catch {
      // The template for tools may expect tools of another form. That must not hide the end of a plain chat's turn.
    }
    return dialects;
  }

  /** Lists the chat's template variables and message keys that have no effect on the rendered text. */
  unusedKeys({ turns, variables }: Chat): string[] {
    const keys = new Map<string, { role: string; key: string }>();
    for (const { message } of turns)
      for (const key of Object.keys(message).filter((each) => !/^(role|content|reasoning_content)$/.test(each)))
        keys.set(`${key} of ${message.role} messages`, { role: message.role, key });
    if (keys.size + Object.keys(variables).length === 0) return [];

    const { messages } = this.#inDialect({ turns, variables });
    const lastAnswer = messages.findLastIndex(({ role }) => role === 'assistant');
    const textOf = (all: readonly Message[], given: Variables) =>
      `${this.#tryRender(all, given)}${this.#tryRender(all.slice(0, lastAnswer), given, true)}`;
    const text = textOf(messages, variables);
    // Test each variable both removed and negated. Removal alone has no effect if the value is the template's default.
    const isUnusedVariable = (name: string) =>
      [undefined, !isTrue(variables[name])].every(
        (value) => textOf(messages, { ...variables, [name]: value }) === text,
      );
    const without = (role: string, key: string) =>
      messages.map((message) => {
        const { [key]: _, ...rest } = message;
        return message.role === role ? (rest as Message) : message;
      });
    const unusedOfMessages = [...keys].filter(([, { role, key }]) => textOf(without(role, key), variables) === text);
    return [...Object.keys(variables).filter(isUnusedVariable), ...unusedOfMessages.map(([name]) => name)];
  }

  #tryRender(...request: Parameters<ChatTemplate['render']>): string | undefined {
    try {
      return this.render(...request);
    } catch {
      return undefined;
    }
  }

  /**
   * Returns the first variables with which the first trained answer of each chat can be rendered, or undefined if there
   * are no such variables. The chats are from one row. With the returned variables, the two answers of a preference
   * pair get the same prompt, even if only one of them has reasoning.
   * @throws ProgramError if the template is unusable, and Error if the template rejects a simple chat
   */
  sharedVariables(chats: readonly Chat[]): Variables | undefined {
    const answers = chats.flatMap((chat) => this.#firstAnswerOf(chat) ?? []);
    const rowVariables = chats[0]!.variables;
    const withReasoning = answers.filter((answer) => this.#trainsReasoning(answer, rowVariables));
    return variablesToTry(withReasoning, rowVariables).find((variables) =>
      answers.every((answer) => attemptsWith(variables).some((attempt) => this.#keepsText(answer, attempt))),
    );
  }

  /**
   * Returns the variables with which the first trained answer of a chat is rendered, if the chat is not in a pair.
   * @throws ProgramError if the template is unusable, and Error if the template rejects a simple chat
   */
  variablesOfFirstAnswer(chat: Chat): Variables {
    const answer = this.#firstAnswerOf(chat);
    const attempt = answer && attemptsFor(answer, chat.variables).find((each) => this.#keepsText(answer, each));
    return (attempt ?? chat).variables;
  }

  /** False for an answer that the template would divide, but that is trained as text because its tags are hidden. */
  #trainsReasoning(answer: Answer, rowVariables: Variables): boolean {
    if (!answer.hasReasoning) return false;
    if (answer.requiredTexts.reasoning.join('').trim() !== '') return true;
    return attemptsFor(answer, rowVariables).some((each) => !each.hidesThinkEnd && this.#keepsText(answer, each));
  }

  #firstAnswerOf(chat: Chat): Answer | undefined {
    const at = promptLengthOf(chat);
    return at < 0 ? undefined : this.#answerAt(this.#inDialect(chat), at);
  }

  /**
   * Renders a chat as training sequences. Each assistant turn with `isTrained` counts in the loss of one sequence only.
   * @param trainsAllRoles whether the loss also covers non-assistant messages with `isTrained` just before an answer
   * @param firstVariables the variables of the first trained answer. Default: they are chosen as for the other answers.
   * @throws ProgramError if the template is unusable, and Error if the template cannot render all of this chat
   */
  sequences(given: Chat, trainsAllRoles: boolean, firstVariables?: Variables): LabelledText[] {
    const chat = this.#inDialect(given);
    const { turns } = chat;
    if (turns.length ** 2 / 2 > maxRenderedMessages)
      throw new Error(`the chat has too many messages (${turns.length}); divide it`);
    const sequences: LabelledText[] = [];
    /** The number of messages up to and including the last assistant turn that has been labelled. */
    let coveredMessages = 0;
    let totalLength = 0;
    let generation: Generation | undefined;
    for (const [answer, turn] of turns.entries()) {
      if (!isAnswer(turn) || !turn.isTrained) continue;
      this.#checkToolCalls(turns, answer);
      const isFirst = generation === undefined;
      generation = this.#generation(chat, answer, isFirst ? firstVariables : undefined);
      const { prompt, completion, variables } = generation;
      const prompted = { ...chat, variables };
      this.#checkPrompt(prompted, coveredMessages, answer, prompt);

      const continuesLast = sequences.length > 0 && beginsWith(prompt, sequences[sequences.length - 1]!.text);
      const continued = continuesLast ? sequences.pop()! : { text: '', spans: [] };
      const firstLabelled = trainsAllRoles ? firstLeadingMessage(turns, answer) : answer;
      const labelStart = () => {
        if (firstLabelled === answer) return prompt.length;
        if (firstLabelled === 0) return 0;
        if (continuesLast && firstLabelled === coveredMessages) return continued.text.length;
        return Math.max(0, this.#offsetInPrompt(prompted, firstLabelled, answer));
      };
      const text = prompt + completion;
      sequences.push({ text, spans: [...continued.spans, [labelStart(), text.length]] });

      totalLength += text.length - continued.text.length;
      if (totalLength > maxTotalLength)
        throw new Error(`the chat's sequences exceed ${maxTotalLength / 2 ** 20} MiB; divide it`);
      coveredMessages = answer + 1;
    }

    const last = sequences.at(-1);
    const trailingTurns = turns.slice(coveredMessages);
    if (last === undefined || trailingTurns.some(isAnswer)) return sequences;
    // As in transformers, keep the text that follows the last answer.
    const { suffix, variables } = generation!;
    const wholeText = trailingTurns.length === 0 ? last.text + suffix : this.render(chat.messages, variables);
    const isTrained = trainsAllRoles && trailingTurns.every((turn) => turn.isTrained);
    return [...sequences.slice(0, -1), extendedTo(wholeText, last, isTrained)];
  }

  /** Throws if the template ignores `tool_calls` and a message up to index `answer` has a tool call. */
  #checkToolCalls(turns: readonly Turn[], answer: number): void {
    if (this.#readsToolCalls) return;
    const firstCall = turns.findIndex(({ message }) => message.tool_calls);
    if (firstCall >= 0 && firstCall <= answer) throw leftOut(`the tool_calls of message ${firstCall + 1}`);
  }

  /** Throws if `prompt` omits a non-assistant message with an index from `first` up to `answer`. */
  #checkPrompt(chat: ChatInDialect, first: number, answer: number, prompt: string): void {
    const { turns } = chat;
    for (let index = first; index < answer; index++) {
      if (isAnswer(turns[index]!) || occursVerbatim(turns, index, answer, prompt)) continue;
      // The message's text is not in the prompt, but the template may have escaped it. So render the prompt again with
      // a sentinel character in the message, and search for that character.
      if (this.#offsetInPrompt(chat, index, answer) < 0)
        throw leftOut(`message ${index + 1} (${turns[index]!.message.role})`);
    }
  }

  /** Returns the offset of message `index` in the prompt for message `answer`, or -1 if the prompt omits it. */
  #offsetInPrompt({ messages, variables }: ChatInDialect, index: number, answer: number): number {
    return this.render(withSentinel(messages.slice(0, answer), index), variables, true).indexOf(sentinel);
  }

  #answerAt({ turns, messages, variables }: ChatInDialect, at: number): Answer {
    const original = turns[at]!.message;
    const { reasoning, answer } = splitReasoning(original.content);
    const thoughts = [original.reasoning_content ?? '', reasoning];
    // A `</think>` within the answer is text, unless the template itself divides the answer there, as Qwen3's does.
    const rendered = answer.includes('</think>') ? this.#tryRender(messages.slice(0, at + 1), variables) : undefined;
    const isDivided = rendered !== undefined && dividesAnswer(rendered, answer);
    const { content } = messages[at]!;
    return {
      messages,
      at,
      hasReasoning: thoughts.join('').trim() !== '' || isDivided,
      hasThinkEnd: typeof content === 'string' && content.includes('</think>'),
      requiredTexts: { reasoning: thoughts, content: [answer], tool_calls: toolCallWords(original) },
    };
  }

  /** Renders message `at` with the first attempt that keeps all of its text. Uses the `shared` variables if given. */
  #generation(chat: ChatInDialect, at: number, shared: Variables | undefined): Generation {
    const answer = this.#answerAt(chat, at);
    const attempts = shared ? attemptsWith(shared) : attemptsFor(answer, chat.variables);
    let failure: Error | undefined;
    for (const attempt of attempts) {
      const result = this.#tryAttempt(answer, attempt);
      if (!(result instanceof Error)) return { ...this.#withStopToken(result), variables: attempt.variables };
      failure = result;
    }
    throw failure!;
  }

  #keepsText(answer: Answer, attempt: Attempt): boolean {
    return !(this.#tryAttempt(answer, attempt) instanceof Error);
  }

  /** Returns an error if the template raises one, or leaves out a part of the answer. */
  #tryAttempt(answer: Answer, attempt: Attempt): RenderedTurn | Error {
    let turn: RenderedTurn | undefined;
    try {
      turn = this.#renderAnswer(answer, attempt);
    } catch (error) {
      return error as Error;
    }
    const lost = (part: string) => {
      const isSwitchedOff = part === 'reasoning' && attempt.variables['enable_thinking'] === false;
      const remedy = isSwitchedOff ? "remove the reasoning, or the row's enable_thinking: false" : advice;
      return leftOut(`the ${part} of message ${answer.at + 1}`, remedy);
    };
    if (turn === undefined) return lost('reasoning');
    for (const [part, texts] of Object.entries(answer.requiredTexts))
      if (!texts.every((text) => includesText(turn.completion, text))) return lost(part);
    return turn;
  }

  #renderAnswer({ messages, at, hasReasoning, hasThinkEnd }: Answer, { variables, hidesThinkEnd }: Attempt) {
    if (!hidesThinkEnd || !hasThinkEnd) return this.#renderTurn(messages, at, variables, hasReasoning);
    const content = messages[at]!.content.replaceAll('</think>', hiddenThinkEnd);
    const hidden = this.#renderTurn(messages.with(at, { ...messages[at]!, content }), at, variables, true);
    return hidden && { ...hidden, completion: hidden.completion.replaceAll(hiddenThinkEnd, '</think>') };
  }

  /**
   * Renders the prompt and completion of message `at`. Returns undefined if the message has reasoning but the
   * generation prompt leaves no place for it, for example by ending with an empty `<think></think>` block.
   */
  #renderTurn(messages: readonly Message[], at: number, variables: Variables, hasReasoning: boolean) {
    const renderBoth = (all: readonly Message[]) =>
      [this.render(all.slice(0, at), variables, true), this.render(all.slice(0, at + 1), variables)] as const;
    // If the assistant speaks first, its prompt has no user message, and many templates then throw. In that case,
    // render the whole chat, and use the text before this message as the prompt.
    const isGreeting = !messages.slice(0, at).some(({ role }) => role === 'user');
    if (isGreeting && typeof messages[at]!.content === 'string') {
      const text = this.render(messages.with(at, { role: 'assistant', content: sentinel }), variables);
      const completion = messages[at]!.content + this.#dialect!.terminator;
      if (text.includes(sentinel) && !messages[at]!.tool_calls) return { prompt: text.split(sentinel)[0]!, completion };
    }
    const [prompt, whole] = renderBoth(messages);
    if (beginsWith(whole, prompt)) return withMatchingThinkTags(prompt, whole.slice(prompt.length), hasReasoning);
    // Here, the rendered chat `whole` does not begin with `prompt`. For example, Mistral 7B's template moves the system
    // prompt into the last message. So compare the two texts only from the start of the previous message.
    const [promptTail, wholeTail] = renderBoth(withSentinel(messages, at - 1)).map((text) =>
      text.slice(text.lastIndexOf(sentinel) + 1),
    );
    const sharedLength = commonStart(promptTail!, wholeTail!).length;
    // The text that only the generation prompt contains, such as an opening `<think>`.
    const prefilled = promptTail!.slice(sharedLength);
    const completion = wholeTail!.slice(sharedLength);
    if (hasReasoning && prefilled.trim() !== '') return undefined;
    return withMatchingThinkTags(prompt, completion, hasReasoning);
  }

  /** Appends EOS to the completion if the template did not end the turn with a stop token. */
  #withStopToken({ prompt, completion: all }: RenderedTurn): Omit<Generation, 'variables'> {
    const { terminator, stops } = this.#dialect!;
    const suffix = all.endsWith(terminator + this.#dialect!.suffix) ? this.#dialect!.suffix : '';
    const completion = all.slice(0, all.length - suffix.length);
    if (stops.some((stop) => completion.trimEnd().endsWith(stop))) return { prompt, completion, suffix };
    const [eos = ''] = stops;
    if (eos !== '' && this.#tokenizer.encode(eos, { addSpecialTokens: false }).length > 1)
      throw new ProgramError(
        'badData',
        `no token ends the assistant's turns; add ${eos} to the tokenizer's special tokens`,
      );
    return { prompt, completion: completion + eos, suffix: '' };
  }

  /** Selects the dialect of the chat, and converts its messages to that dialect. */
  #inDialect({ turns, variables }: Pick<Chat, 'turns' | 'variables'>): ChatInDialect {
    const dialect = this.#selectDialect(variables);
    return { turns, variables, messages: turns.map(({ message }) => inDialect(message, dialect)) };
  }

  #selectDialect(variables: Variables): Dialect {
    const usesTools = this.#hasToolTemplate && Boolean(variables['tools']);
    const probed = { ...variables, ...(!usesTools && { tools: null }), ...thinkingOn };
    const render = (messages: readonly object[], addsGenerationPrompt = false) =>
      this.render(messages, probed, addsGenerationPrompt);
    this.#dialect = this.#dialects.get(usesTools) ?? probeDialect(render, this.#tokenizer, this.#tokens);
    this.#dialects.set(usesTools, this.#dialect);
    return this.#dialect;
  }
}

/** Lists the variables with which to render the answers, best first. The row's own `variables` win in all of them. */
function variablesToTry(answers: readonly Answer[], variables: Variables): Variables[] {
  // An answer with reasoning is rendered with `enable_thinking` even if the template would write the reasoning without
  // that variable, as Gemma 4's does. Otherwise the model would learn to ignore the switch. The variable `thinking` is
  // set only if the reasoning would be lost, because it makes Granite 3.3's template ask for tags that answers lack.
  const additions = answers.some(({ hasReasoning }) => hasReasoning)
    ? [{ enable_thinking: true }, {}, thinkingOn]
    : [{}];
  return additions.map((added) => ({ ...added, ...variables }));
}

/** Lists the ways to render an answer that shares its variables with no other answer, best first. */
function attemptsFor(answer: Answer, rowVariables: Variables): Attempt[] {
  const attempts = variablesToTry([answer], rowVariables).map((variables) => ({ variables, hidesThinkEnd: false }));
  // DeepSeek-R1's template removes all text before `</think>`. To keep that text, hide the tag while rendering.
  if (answer.hasThinkEnd) attempts.push({ variables: rowVariables, hidesThinkEnd: true });
  return attempts;
}

/** Lists the ways to render an answer with fixed variables. The tag is hidden only if text would otherwise be lost. */
const attemptsWith = (variables: Variables): Attempt[] =>
  [false, true].map((hidesThinkEnd) => ({ variables, hidesThinkEnd }));

/** Whether the template has taken the start of `answer` for reasoning. `answer` is the last message of `rendered`. */
function dividesAnswer(rendered: string, answer: string): boolean {
  const start = rendered.lastIndexOf(strip(answer));
  if (start < 0) return true;
  // A divided answer is unchanged if the template writes the same white space around `</think>` as the answer had. The
  // only sign of the division is then the `<think>` that the template has put before the answer.
  return rendered.slice(0, start).trimEnd().endsWith('<think>');
}

/**
 * If the prompt ends with `<think>`, `</think>` or the start of Gemma 4's thought channel, edits the completion so that
 * no tag is left open or repeated.
 */
function withMatchingThinkTags(prompt: string, completion: string, hasReasoning: boolean): RenderedTurn {
  if (prompt.trimEnd().endsWith('<|channel>thought') && !completion.includes('<channel|>'))
    return { prompt, completion: `<channel|>${completion}` };
  if (prompt.trimEnd().endsWith('</think>'))
    return { prompt, completion: completion.replace(/^\s*<think>\s*<\/think>\n*/, '') };
  if (!prompt.trimEnd().endsWith('<think>')) return { prompt, completion };
  const closing = hasReasoning || completion.includes('</think>') ? '' : '\n</think>\n\n';
  return { prompt, completion: closing + completion.replace(/^\s*<think>\n?/, '') };
}

/** Replaces transformers' `{% generation %}` tags with empty `if` blocks that trim the same white space. */
export const withoutGenerationTags = (source: string) =>
  source.replaceAll(/\{%(-?)\s*(?:end)?generation\s*(-?)%\}/g, '{%$1 if true %}{% endif $2%}');

const leftOut = (part: string, remedy = advice) =>
  new Error(`the chat template leaves out ${part}, or changes it; ${remedy}`);

/** A faster `startsWith`. V8's `startsWith` compares one character at a time. */
export const beginsWith = (text: string, part: string, at = 0) => text.slice(at, at + part.length) === part;

const spaces = new RegExp(`[\\s${whiteSpace}]`, 'g');

/** Whether `text` includes `part`. White space is ignored, because templates may trim text or change line breaks. */
function includesText(text: string, part: string): boolean {
  return text.includes(strip(part)) || text.replaceAll(spaces, '').includes(part.replaceAll(spaces, ''));
}

const isAnswer = ({ message }: Turn) => message.role === 'assistant';

/** If `text` begins with the text of `sequence`, appends the remaining text. Otherwise returns `sequence` unchanged. */
function extendedTo(text: string, sequence: LabelledText, isRestTrained: boolean): LabelledText {
  if (!beginsWith(text, sequence.text)) return sequence;
  const rest: Span = [sequence.text.length, text.length];
  return { text, spans: isRestTrained ? [...sequence.spans, rest] : sequence.spans };
}

/** Whether `prompt` contains the text of message `index`. Returns false if another message has that text too. */
function occursVerbatim(turns: readonly Turn[], index: number, answer: number, prompt: string): boolean {
  const text = turns[index]!.message.content.trim();
  if (text === '') return true;
  const isRepeated = turns.some(({ message }, at) => at < answer && at !== index && message.content.includes(text));
  return !isRepeated && prompt.lastIndexOf(text) >= 0;
}

/** Finds the consecutive trained non-assistant messages directly before `answer`, and returns their first index. */
function firstLeadingMessage(turns: readonly Turn[], answer: number): number {
  const interrupts = (turn: Turn) => isAnswer(turn) || !turn.isTrained;
  return turns.slice(0, answer).findLastIndex(interrupts) + 1;
}

/** Returns the tool names and the first words of each argument. The rendered `message` must contain all of them. */
function toolCallWords(message: Message): string[] {
  // Only words are compared, because a template may escape a value's other characters.
  const wordsOf = (value: unknown) => (typeof value === 'string' ? (value.slice(0, 64).match(/\w+/g) ?? []) : []);
  return (message.tool_calls ?? []).flatMap(({ function: called }) => {
    const keysAndValues = entriesOf(called.arguments ?? {}).flat();
    return [called.name, ...keysAndValues.flatMap(wordsOf)];
  });
}

/** Puts the sentinel at the start of message `index`. */
function withSentinel(messages: readonly Message[], index: number): Message[] {
  return messages.map((each, at) => (at === index ? { ...each, content: sentinel + each.content } : each));
}

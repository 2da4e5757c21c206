import { quotation } from '@hayate/crds/quotation.ts';
import { ProgramError } from '../../errors/program-error.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { isTrue } from '../files/python-values.ts';
import { maxRowBytes } from '../files/rows.ts';
import {
  advice,
  answerAt,
  attemptsFor,
  attemptsWith,
  beginsWith,
  type ChatInDialect,
  leftOut,
  type RenderedTurn,
  renderWhole,
  variablesToTry,
  withSentinel,
} from './chat-answer.ts';
import {
  type Dialect,
  inDialect,
  leadingMarker,
  probeDialect,
  type Render,
  sentinel,
  type TemplateTokens,
  thinkingOn,
  unwrappedResult,
  type Variables,
  withOpeningTag,
} from './chat-dialect.ts';
import { compileJinja } from './jinja.ts';
import { RaisedError } from './jinja-builtins.ts';
import type { Message, Turn } from './messages.ts';
import { type Chat, promptLengthOf } from './messages.ts';
import { remarks } from './remarks.ts';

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

/** A turn whose completion ends with a stop token and optional white space. */
interface Generation extends RenderedTurn {
  /** The text that the template appends after a whole chat. For example, Phi's template appends EOS. */
  suffix: string;
  /** The variables with which the prompt was rendered. */
  variables: Variables;
}

/**
 * The maximum number of messages rendered for one chat. Each assistant turn renders all earlier messages again, so a
 * chat of n messages renders about n² / 2 messages in total.
 */
const maxRenderedMessages = 1_000_000;
/** The maximum total length of the training sequences of one chat, in characters. */
const maxTotalLength = 4 * maxRowBytes;

const emptyThoughtLength = '\n<think>\n\n</think>\n\n'.length;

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
  readonly #source: string;
  readonly #compiled: ReturnType<typeof compileJinja>;
  readonly #tokenizer: Tokenizer;
  readonly #tokens: TemplateTokens;
  readonly #readsToolCalls: boolean;
  /** Whether the source is from {@link withToolTemplate}. Each of its two templates has its own dialect. */
  readonly #hasToolTemplate: boolean;
  readonly #dialects = new Map<boolean, Dialect>();

  /** @throws ProgramError if the template is not valid Jinja */
  constructor(source: string, tokenizer: Tokenizer, tokens: TemplateTokens = tokenizer) {
    try {
      this.#compiled = compileJinja(withoutGenerationTags(source));
    } catch (cause) {
      const problem = `the chat template is invalid: ${(cause as Error).message}`;
      throw new ProgramError('badData', `${problem}; set chatTemplate to another one`, { cause });
    }
    this.#source = source;
    this.#tokenizer = tokenizer;
    this.#tokens = tokens;
    this.#readsToolCalls = source.includes('tool_calls');
    this.#hasToolTemplate = source.startsWith(toolBranch);
  }

  /** Like `apply_chat_template` of transformers. Throws if the template raises an error. */
  readonly render: Render = (messages, variables = {}, add_generation_prompt = false) => {
    try {
      return this.#compiled({
        tools: null,
        documents: null,
        ...this.#tokens.specialTokens,
        ...variables,
        add_generation_prompt,
        messages,
      });
    } catch (cause) {
      const { message } = cause as Error;
      const mayQuoteChat = cause instanceof RaisedError && !this.#source.includes(message);
      const detail = mayQuoteChat ? quotation(message) : `: ${message}`;
      throw new Error(`the chat template raises an error${detail}; ${advice}`, { cause });
    }
  };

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

  /**
   * Whether a prompt and its answer have been rendered with this template already. They then begin with its first
   * marker, or meet at the text that leads from a question to its answer. A prompt that only mentions a marker has
   * neither.
   */
  isAppliedTo(prompt: string, answer: string): boolean {
    const { firstMarker, beforeAnswer } = this.#selectDialect({});
    const start = prompt.replace(this.#tokens.specialTokens?.['bos_token'] ?? '', '').trimStart();
    if (firstMarker !== undefined && start.startsWith(firstMarker)) return true;
    if (beforeAnswer === undefined) return false;
    // The text may be followed by an empty thought, and may lie on either side of the boundary.
    const boundary = prompt.slice(-beforeAnswer.length - emptyThoughtLength) + answer.slice(0, beforeAnswer.length + 1);
    return boundary.includes(beforeAnswer);
  }

  /** Removes the stop tokens from the end of an answer, unless they are ordinary text, such as a full stop. */
  withoutEnd(answer: string): string {
    const text = answer.trimEnd();
    const end = this.#selectDialect({}).stops.find((stop) => /^[<[]/.test(stop) && text.endsWith(stop));
    return end === undefined ? answer : this.withoutEnd(text.slice(0, -end.length));
  }

  /** Lists the {@link remarks} on the messages that the template is not given as they are written. */
  remarksOn({ turns, variables }: Chat): string[] {
    const dialect = this.#selectDialect(variables);
    const isWrapped = ({ message }: Turn) => unwrappedResult(message, dialect) !== undefined;
    return [
      ...(turns.some((turn) => withOpeningTag(turn, dialect) !== turn) ? [remarks.rawOutput] : []),
      ...(turns.some(isWrapped) ? [remarks.wrappedResult] : []),
    ];
  }

  /** Whether the template has a place for reasoning. */
  get hasThoughts(): boolean {
    return this.#selectDialect({}).hasThoughts;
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

  #tryRender(...request: Parameters<Render>): string | undefined {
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
    return variablesToTry(answers, chats[0]!.variables).find((variables) =>
      answers.every((answer) => !(renderWhole(this.render, answer, attemptsWith(variables)) instanceof Error)),
    );
  }

  /**
   * Returns the variables with which the first trained answer of a chat is rendered, if the chat is not in a pair.
   * @throws ProgramError if the template is unusable, and Error if the template rejects a simple chat
   */
  variablesOfFirstAnswer(chat: Chat): Variables {
    const answer = this.#firstAnswerOf(chat);
    const rendered = answer && renderWhole(this.render, answer, attemptsFor(answer, chat.variables));
    return rendered === undefined || rendered instanceof Error ? chat.variables : rendered.variables;
  }

  /** Renders all of a chat at once, as a reward model reads it. Throws if the template raises an error. */
  wholeText(chat: Chat): string {
    return this.render(this.#inDialect(chat).messages, chat.variables);
  }

  #firstAnswerOf(chat: Chat) {
    const at = promptLengthOf(chat);
    return at < 0 ? undefined : answerAt(this.#inDialect(chat), at);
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

  /** Renders message `at` with the first attempt that keeps all of its text. Uses the `shared` variables if given. */
  #generation(chat: ChatInDialect, at: number, shared: Variables | undefined): Generation {
    const answer = answerAt(chat, at);
    const rendered = renderWhole(
      this.render,
      answer,
      shared ? attemptsWith(shared) : attemptsFor(answer, chat.variables),
    );
    if (rendered instanceof Error) throw rendered;
    return { ...this.#withStopToken(rendered, chat.dialect), variables: rendered.variables };
  }

  /** Appends EOS to the completion if the template did not end the turn with a stop token. */
  #withStopToken({ prompt, completion: all }: RenderedTurn, dialect: Dialect): Omit<Generation, 'variables'> {
    const { terminator, stops } = dialect;
    const suffix = all.endsWith(terminator + dialect.suffix) ? dialect.suffix : '';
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
    const opened = turns.map((turn) => withOpeningTag(turn, dialect));
    return { turns: opened, variables, dialect, messages: opened.map((turn) => inDialect(turn, dialect)) };
  }

  #selectDialect(variables: Variables): Dialect {
    const usesTools = this.#hasToolTemplate && Boolean(variables['tools']);
    const probed = { ...variables, ...(!usesTools && { tools: null }), ...thinkingOn };
    const render = (messages: readonly object[], addsGenerationPrompt = false) =>
      this.render(messages, probed, addsGenerationPrompt);
    if (!this.#dialects.has(usesTools))
      this.#dialects.set(usesTools, probeDialect(render, this.#source, this.#tokenizer, this.#tokens));
    return this.#dialects.get(usesTools)!;
  }
}

/** Replaces transformers' `{% generation %}` tags with empty `if` blocks that trim the same white space. */
export const withoutGenerationTags = (source: string) =>
  source.replaceAll(/\{%(-?)\s*(?:end)?generation\s*(-?)%\}/g, '{%$1 if true %}{% endif $2%}');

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

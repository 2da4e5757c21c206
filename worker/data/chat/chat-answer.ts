import { entriesOf, strip, whiteSpace } from '../files/python-values.ts';
import { commonStart, type Dialect, type Render, sentinel, thinkingOn, type Variables } from './chat-dialect.ts';
import { type Message, splitReasoning, type Turn } from './messages.ts';

/* Renders one answer of a chat, in the first way in which the template keeps all of the answer's text. */

/** A chat whose `messages` are in the form that its template reads. */
export interface ChatInDialect {
  turns: readonly Turn[];
  variables: Variables;
  messages: readonly Message[];
  dialect: Dialect;
}

/** The assistant's message at index `at` of `messages`. */
interface Answer extends Pick<ChatInDialect, 'messages' | 'dialect'> {
  at: number;
  hasReasoning: boolean;
  /** Whether the content that the template is given has a `</think>` that the template might cut at. */
  hasThinkEnd: boolean;
  /** The texts that the completion must contain, by the part of the message that they come from. */
  requiredTexts: Record<'reasoning' | 'content' | 'tool_calls', string[]>;
}

export interface RenderedTurn {
  prompt: string;
  /** What the model generates for the turn. */
  completion: string;
}

/** One way to render an answer. An answer is trained in the first way that keeps all of its text. */
interface Attempt {
  variables: Variables;
  /** Whether the template is kept from seeing `</think>` in the answer. */
  hidesThinkEnd: boolean;
}

/** Like the sentinel, this marker is a Unicode noncharacter. */
const hiddenThinkEnd = '\ufdd1';
export const advice = 'change the messages or set chatTemplate';

export function answerAt({ turns, messages, dialect }: ChatInDialect, at: number): Answer {
  const original = turns[at]!.message;
  const { reasoning, answer } = splitReasoning(original.content);
  const thoughts = [original.reasoning_content ?? '', reasoning];
  const { content } = messages[at]!;
  const isReadByTemplate = turns[at]!.isRawOutput && dialect.rawOpening !== undefined;
  return {
    messages,
    dialect,
    at,
    hasReasoning: thoughts.join('').trim() !== '',
    hasThinkEnd: !isReadByTemplate && typeof content === 'string' && content.includes('</think>'),
    requiredTexts: { reasoning: thoughts, content: [answer], tool_calls: toolCallWords(original) },
  };
}

/** Lists the variables with which to render the answers, best first. The row's own `variables` win in all of them. */
export function variablesToTry(answers: readonly Answer[], variables: Variables): Variables[] {
  // An answer with reasoning is rendered with `enable_thinking` even if the template would write the reasoning without
  // that variable, as Gemma 4's does. Otherwise the model would learn to ignore the switch. The variable `thinking` is
  // set only if the reasoning would be lost, because it makes Granite 3.3's template ask for tags that answers lack.
  const additions = answers.some(({ hasReasoning }) => hasReasoning)
    ? [{ enable_thinking: true }, {}, thinkingOn]
    : [{}];
  return additions.map((added) => ({ ...added, ...variables }));
}

/** Lists the ways to render an answer that shares its variables with no other answer, best first. */
export function attemptsFor(answer: Answer, rowVariables: Variables): Attempt[] {
  const attempts = variablesToTry([answer], rowVariables).map((variables) => ({ variables, hidesThinkEnd: false }));
  // DeepSeek-R1's template removes all text before `</think>`. To keep that text, hide the tag while rendering.
  if (answer.hasThinkEnd) attempts.push({ variables: rowVariables, hidesThinkEnd: true });
  return attempts;
}

/** Lists the ways to render an answer with fixed variables. The tag is hidden only if text would otherwise be lost. */
export const attemptsWith = (variables: Variables): Attempt[] =>
  [false, true].map((hidesThinkEnd) => ({ variables, hidesThinkEnd }));

/** Renders an answer with the first attempt that keeps all of its text. Returns the last error if there is none. */
export function renderWhole(render: Render, answer: Answer, attempts: readonly Attempt[]) {
  let failure: Error | undefined;
  for (const attempt of attempts) {
    const result = tryAttempt(render, answer, attempt);
    if (!(result instanceof Error)) return { ...result, variables: attempt.variables };
    failure = result;
  }
  return failure!;
}

/** Returns an error if the template raises one, or leaves out a part of the answer. */
function tryAttempt(render: Render, answer: Answer, attempt: Attempt): RenderedTurn | Error {
  let turn: RenderedTurn | undefined;
  try {
    turn = renderAnswer(render, answer, attempt);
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

function renderAnswer(render: Render, answer: Answer, { variables, hidesThinkEnd }: Attempt) {
  const { messages, at, hasThinkEnd } = answer;
  if (!hidesThinkEnd || !hasThinkEnd) return renderTurn(render, answer, variables);
  const content = messages[at]!.content.replaceAll('</think>', hiddenThinkEnd);
  const withoutTag = { ...answer, messages: messages.with(at, { ...messages[at]!, content }), hasReasoning: true };
  const hidden = renderTurn(render, withoutTag, variables);
  return hidden && { ...hidden, completion: hidden.completion.replaceAll(hiddenThinkEnd, '</think>') };
}

/**
 * Renders the prompt and completion of message `at`. Returns undefined if the message has reasoning but the
 * generation prompt leaves no place for it, for example by ending with an empty `<think></think>` block.
 */
function renderTurn(render: Render, { messages, at, hasReasoning, dialect }: Answer, variables: Variables) {
  const renderBoth = (all: readonly Message[]) =>
    [render(all.slice(0, at), variables, true), render(all.slice(0, at + 1), variables)] as const;
  // If the assistant speaks first, its prompt has no user message, and many templates then throw. In that case,
  // render the whole chat, and use the text before this message as the prompt.
  const isGreeting = !messages.slice(0, at).some(({ role }) => role === 'user');
  if (isGreeting && typeof messages[at]!.content === 'string') {
    const text = render(messages.with(at, { role: 'assistant', content: sentinel }), variables);
    const completion = messages[at]!.content + dialect.terminator;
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

export const leftOut = (part: string, remedy = advice) =>
  new Error(`the chat template leaves out ${part}, or changes it; ${remedy}`);

/** A faster `startsWith`. V8's `startsWith` compares one character at a time. */
export const beginsWith = (text: string, part: string, at = 0) => text.slice(at, at + part.length) === part;

const spaces = new RegExp(`[\\s${whiteSpace}]`, 'g');

/** Whether `text` includes `part`. White space is ignored, because templates may trim text or change line breaks. */
function includesText(text: string, part: string): boolean {
  return text.includes(strip(part)) || text.replaceAll(spaces, '').includes(part.replaceAll(spaces, ''));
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
export function withSentinel(messages: readonly Message[], index: number): Message[] {
  return messages.map((each, at) => (at === index ? { ...each, content: sentinel + each.content } : each));
}

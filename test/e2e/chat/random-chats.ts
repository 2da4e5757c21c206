/** Draws random chats for templates.test.ts, and lists the prompts after which each answer may be trained. */
import * as fc from 'fast-check';

const answer = fc.record({
  reasoning: fc.constantFrom(undefined, undefined, 'inline', 'reasoning_content', 'thinking', 'oneTag', 'twoTags'),
  mask: fc.constantFrom({}, {}, {}, {}, { train: false }, { weight: 0 }, { loss: false }),
});
const step = fc.record({ answer, calls: fc.integer({ min: 1, max: 2 }), hasText: fc.boolean(), isJson: fc.boolean() });
export const plans = fc.record({
  hasSystem: fc.boolean(),
  hasTools: fc.boolean(),
  exchanges: fc.array(fc.record({ steps: fc.array(step, { maxLength: 2 }), answer }), { minLength: 1, maxLength: 3 }),
  /** The reasoning of another last answer, which makes a preference pair of the chat. */
  rejectedReasoning: fc.constantFrom(undefined, 'the zq1000x é.'),
});
export type Plan = typeof plans extends fc.Arbitrary<infer Value> ? Value : never;

interface Entry {
  /** As in the data. */
  given: object;
  /** As a client would send it, without the reasoning. */
  sent: { role: string; content: string; tool_calls?: object[] };
  reasoning?: string | undefined;
  /** The content of an answer whose `reasoning` is written with only a closing tag. */
  rawOutput?: string;
  /**
   * Whether the answer has two closing tags. Its reasoning is then a part of `sent.content`, and `reasoning` is unset.
   */
  hasTwoTags?: boolean;
  isTrained?: boolean;
}

/** Each text has a word such as `zq12x` that occurs nowhere else. */
export const wordsIn = (value: unknown) => [...new Set(JSON.stringify(value).match(/zq\d+x/g))].sort();
export const tools = [
  {
    type: 'function',
    function: {
      name: 'find',
      description: 'Finds.',
      parameters: {
        type: 'object',
        properties: { city: { type: 'string', description: 'A city.' } },
        required: ['city'],
      },
    },
  },
];

export function chatOf({ hasSystem, hasTools, exchanges }: Plan): Entry[] {
  let count = 0;
  const text = () => `the zq${count++}x é.`;
  const plain = (role: string, more = {}): Entry => {
    const sent = { role, content: text(), ...more };
    return { given: sent, sent };
  };
  const assistant = ({ reasoning: form, mask }: Plan['exchanges'][number]['answer'], content: string): Entry => {
    const isTrained = Object.keys(mask).length === 0;
    if (form === 'twoTags') {
      const sent = { role: 'assistant', content: `${rawOutputOf(text(), content)}</think>${text()}` };
      return { given: { ...sent, ...mask }, sent, hasTwoTags: true, isTrained };
    }
    const sent = { role: 'assistant', content };
    const reasoning = form && text();
    if (form === 'oneTag') {
      const rawOutput = rawOutputOf(reasoning, content);
      return { given: { ...sent, content: rawOutput, ...mask }, sent, reasoning, rawOutput, isTrained };
    }
    const thought = form === 'inline' ? { content: inline(reasoning, content) } : form && { [form]: reasoning };
    return { given: { ...sent, ...thought, ...mask }, sent, reasoning, isTrained };
  };
  const entries = hasSystem ? [plain('system')] : [];
  for (const exchange of exchanges) {
    entries.push(plain('user'));
    for (const { answer: how, calls, hasText, isJson } of hasTools ? exchange.steps : []) {
      const entry = assistant(how, hasText ? text() : '');
      const made = Array.from({ length: calls }, () => ({ id: `call${10_000 + count}`, values: { city: text() } }));
      const callsWith = (encode: (values: object) => unknown) => ({
        tool_calls: made.map(({ id, values }) => ({
          id,
          type: 'function',
          function: { name: 'find', arguments: encode(values) },
        })),
      });
      const asObjects = callsWith((values) => values);
      const given = { ...entry.given, ...(isJson ? callsWith((values) => JSON.stringify(values)) : asObjects) };
      entries.push({ ...entry, given, sent: { ...entry.sent, ...asObjects } });
      entries.push(...made.map(({ id }) => plain('tool', { tool_call_id: id, name: 'find' })));
    }
    entries.push(assistant(exchange.answer, text()));
  }
  return entries;
}

/** What a model generates if its prompt ends with `<think>`. Such a raw output has only the closing tag. */
export const rawOutputOf = (reasoning: string | undefined, content: string) => `${reasoning}\n</think>\n\n${content}`;
const inline = (reasoning: string | undefined, content: string) => `<think>\n${rawOutputOf(reasoning, content)}`;

/** The ways in which clients send the reasoning of earlier turns. */
function requestsFor(entries: readonly Entry[], variables: object): object[] {
  const forms = [
    (reasoning: string) => ({ reasoning_content: reasoning }),
    (thinking: string) => ({ thinking }),
    (reasoning: string, content: string) => ({ content: inline(reasoning, content) }),
    (thinking: string, text: string) => ({
      content: [
        { type: 'thinking', thinking },
        { type: 'text', text },
      ],
    }),
  ];
  // A raw output may also be sent as it was generated, with or without the tag that ended its prompt.
  const rawOpenings = entries.some(({ rawOutput }) => rawOutput) ? [undefined, '', '<think>\n'] : [undefined];
  return forms.slice(0, entries.some(({ reasoning }) => reasoning) ? undefined : 1).flatMap((form) =>
    rawOpenings.map((opening) => {
      const messages = entries.map(({ sent, reasoning, rawOutput }) => {
        if (rawOutput !== undefined && opening !== undefined) return { ...sent, content: opening + rawOutput };
        return { ...sent, ...(reasoning && form(reasoning, sent.content)) };
      });
      return { ...variables, messages };
    }),
  );
}

/** The requests that render the last of `entries`, which is an answer, and its prompt. */
export function turnOf(entries: readonly Entry[], variables: object) {
  const entry = entries.at(-1)!;
  const earlier = entries.slice(0, -1);
  const promptsWith = (more: object) => requestsFor(earlier, { ...variables, ...more, add_generation_prompt: true });
  const finished = { ...variables, add_generation_prompt: false };
  const asText = { ...entry.sent, content: (entry.reasoning ?? '') + entry.sent.content.replaceAll('</think>', '') };
  const mayReason = entry.reasoning !== undefined || entry.hasTwoTags;
  const requests = {
    defaultPrompts: promptsWith({}),
    thinkingPrompts: promptsWith({ enable_thinking: true }),
    promptsWithBothSwitches: promptsWith({ enable_thinking: true, thinking: true }),
    thinkingChats: mayReason ? requestsFor(entries, { ...finished, enable_thinking: true }) : [],
    whole: { ...finished, messages: [...earlier.map(({ sent }) => sent), asText] },
  };
  return { entry, requests };
}

/** The prompts after which an answer may be trained. `textsOf` gives Jinja2's text of each request that it accepts. */
export function allowedPrompts(
  { entry, requests }: ReturnType<typeof turnOf>,
  textsOf: (requests: object[]) => string[],
): string[] {
  const { reasoning, hasTwoTags } = entry;
  const thinkingPrompts = textsOf(requests.thinkingPrompts);
  if (hasTwoTags) {
    // Such an answer has reasoning only if the template itself writes the whole answer into a think block.
    const withoutSpace = (text: string) => text.replaceAll(/\s/g, '');
    const block = withoutSpace(`<think>${entry.sent.content}`);
    const isThought = textsOf(requests.thinkingChats).some((chat) => withoutSpace(chat).includes(block));
    return isThought ? thinkingPrompts : textsOf(requests.defaultPrompts);
  }
  if (!reasoning) return textsOf(requests.defaultPrompts);
  const holdsReasoning = textsOf(requests.thinkingChats).some(
    (chat) => chat.includes(reasoning) && thinkingPrompts.some((prompt) => chat.startsWith(prompt)),
  );
  if (holdsReasoning) return thinkingPrompts;
  return [...thinkingPrompts, ...textsOf([...requests.defaultPrompts, ...requests.promptsWithBothSwitches])];
}

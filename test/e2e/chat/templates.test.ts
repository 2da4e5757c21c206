import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import {
  existsSync,
  mkdirSync,
  mkdtempDisposableSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { safetensorsHeader } from '../../../worker/checkpoint/format.ts';
import { withoutGenerationTags } from '../../../worker/data/chat/chat-template.ts';
import { compileJinja } from '../../../worker/data/chat/jinja.ts';
import { Encoder, labelBit } from '../../../worker/data/corpus/encode.ts';
import { fromJson } from '../../../worker/data/files/python-values.ts';
import { cacheRoot } from '../../../worker/install/cache.ts';
import { fromPretrained } from '../../../worker/models/hugging-face/from-pretrained.ts';
import type { Tokenizer } from '../../../worker/program/tokenizer.ts';
import { allowedPrompts, chatOf, type Plan, plans, rawOutputOf, tools, turnOf, wordsIn } from './random-chats.ts';

const packages = ['trl==1.20.0', 'jinja2==3.1.6', 'markupsafe==3.0.4'];
/**
 * The only templates that may refuse any chat which they can render. Of the supported model families, only Gemma 4 has
 * some.
 */
const mayRefuse = [
  // The Jinja library lacks a method, a filter or a syntax that these use.
  /^deepseekv4_1_flash/,
  /^glm5_3(_flash)?(_training)?$/,
  /^muse_spark/,
  // These leave out the reasoning of some turns that follow a tool's result.
  /^(diffusion_gemma|gemma4_v5|gemma4_v10)(_training)?$/,
];

/** The kinds of chat that other templates may refuse. A refusal is the error's message and the chat as JSON. */
const documentedRefusals = [
  // Any reasoning, which these templates write only beside a tool call.
  { name: /^gemma4(_v[2-46-9])?(_training)?$/, refusal: /this early chat template of Gemma 4/ },
  // A raw output with a second closing tag.
  { name: /^(glm4_7|glm5)(_training)?$/, refusal: /leaves out the reasoning.*<\/think>the zq/ },
  // A tool call with both text and reasoning.
  { name: /^gptoss$/, refusal: /Cannot pass both content and thinking/ },
];
/**
 * These templates can write an answer with two closing tags only with thinking off. In a pair, the other answer then
 * loses its thinking too, or gets a prompt of its own.
 */
const secondTagTurnsThinkingOff = /^laguna(_v2)?(_training)?$/;

/** Only the templates and Jinja2 are needed, so TRL's dependencies are not installed. */
function install(): string {
  const folder = join(cacheRoot(process.env), '..', packages.join('-').replaceAll('==', '-'));
  if (existsSync(folder)) return folder;
  const partial = `${folder}.${process.pid}`;
  execFileSync('python3', ['-m', 'pip', 'install', '--quiet', '--no-deps', '--target', partial, ...packages]);
  renameSync(partial, folder);
  return folder;
}

/** One token for each character, and for each of the template's markers. Like a base model, it stops only at EOS. */
async function tokenizerFor(folder: string, source: string): Promise<Tokenizer> {
  const markers = source.match(/<[|｜][^<>\s'"]+>|<\w+\|>|<\w+_of_\w+>|\[\/?[A-Z_]{4,}\]|<\/assistant>/g) ?? [];
  const specials = [...new Set(['<s>', '</s>', ...markers])];
  const bytes = Array.from({ length: 256 }, (_, at) => `<0x${at.toString(16).toUpperCase().padStart(2, '0')}>`);
  const vocab = Object.fromEntries([...specials, ...bytes].map((token, id) => [token, id]));
  const files = {
    config: { model_type: 'llama', eos_token_id: 1 },
    tokenizer_config: { bos_token: '<s>', eos_token: '</s>', chat_template: source },
    tokenizer: {
      added_tokens: specials.map((content, id) => ({ id, content, special: true, normalized: false })),
      normalizer: null,
      pre_tokenizer: null,
      post_processor: null,
      decoder: { type: 'Sequence', decoders: [{ type: 'ByteFallback' }, { type: 'Fuse' }] },
      model: { type: 'BPE', vocab, merges: [], byte_fallback: true },
    },
  };
  mkdirSync(folder);
  for (const [name, json] of Object.entries(files)) writeFileSync(join(folder, `${name}.json`), JSON.stringify(json));
  writeFileSync(join(folder, 'model.safetensors'), safetensorsHeader([], {}));
  return (await fromPretrained(folder)).tokenizer;
}

/** The runs of labelled tokens, each with the tokens before it. */
function runsOf(sequences: readonly Uint32Array[]): { before: number[]; ids: number[] }[] {
  return sequences.flatMap((tokens) => {
    const ids = Array.from(tokens, (token) => token % labelBit);
    const isLabel = (at: number) => tokens[at]! >= labelBit;
    const starts = [...ids.keys()].filter((at) => isLabel(at) && !isLabel(at - 1));
    const ends = [...ids.keys()].filter((at) => isLabel(at) && !isLabel(at + 1));
    return starts.map((start, at) => ({ before: ids.slice(0, start), ids: ids.slice(start, ends[at]! + 1) }));
  });
}

const strings = fc.oneof(
  fc.string({
    unit: fc.constantFrom(...Array.from('aB 1"\'\\\n\t<é\x00\x1f\x7f\x85\xa0\u2028\ufeff\uffff😀\u{e0001}')),
  }),
  fc.constantFrom('0', '2', '10', 'items', 'keys', 'get', 'length', 'type', '__proto__', 'constructor'),
);
/** JSON as text, with the forms that `JSON.stringify` never writes. */
const json = fc.letrec<Record<'value' | 'object', string>>((tie) => ({
  value: fc.oneof(
    { maxDepth: 3 },
    fc.constantFrom('null', 'true', 'false', '0', '-0', '1', '1.0', '-0.0', '5e-05', '1E3', '1e15', '1e16', '1e400'),
    fc.bigInt().map(String),
    fc.double({ noNaN: true, noDefaultInfinity: true }).map(String),
    fc.integer().chain((digits) => fc.integer({ min: -20, max: 20 }).map((exponent) => `${digits}e${exponent}`)),
    strings.map((text) => JSON.stringify(text)),
    fc.array(tie('value'), { maxLength: 3 }).map((items) => `[${items.join(' , ')}]`),
    tie('object'),
  ),
  object: fc
    .array(fc.tuple(strings, tie('value')), { maxLength: 4 })
    .map((entries) => `{${entries.map(([key, value]) => `${JSON.stringify(key)} :${value}`).join()}}`),
}));

/** The JSON text of a chat that calls a tool with `values`. The tool's parameter has the default `example`. */
function callRequest(values: string, example: string): string {
  const call = { id: 'call10000', type: 'function', function: { name: 'find', arguments: 'VALUES' } };
  const messages = [
    { role: 'user', content: '\ufeffHi\x1f' },
    { role: 'assistant', content: '', tool_calls: [call] },
    { role: 'tool', tool_call_id: call.id, name: 'find', content: '7' },
    { role: 'assistant', content: 'Seven' },
  ];
  return JSON.stringify({ bos_token: '<s>', eos_token: '</s>', add_generation_prompt: false, tools, messages })
    .replace('"description":"A city."', (description) => `${description},"default":${example}`)
    .replace('"VALUES"', () => values);
}

/** For each template, the text of each request, or null for an error. A request is the JSON text of the variables. */
function renderInPython(library: string, templates: { source: string; requests: string[] }[]): (string | null)[][] {
  const options = {
    input: JSON.stringify(templates),
    env: { ...process.env, PYTHONPATH: library },
    maxBuffer: 1 << 30,
  };
  return JSON.parse(String(execFileSync('python3', [join(import.meta.dirname, 'render.py')], options)));
}

function renderHere(source: string, request: string): string | null {
  try {
    return compileJinja(withoutGenerationTags(source))(fromJson(request) as Record<string, unknown>);
  } catch {
    return null;
  }
}

/** Returns the errors for chats that the template can render. */
function check(
  library: string,
  name: string,
  source: string,
  tokenizer: Tokenizer,
  samples: readonly Plan[],
  valueRequests: readonly (readonly [values: string, example: string])[],
): string[] {
  const chats = samples.map((plan) => {
    const entries = chatOf(plan);
    const variables = { bos_token: '<s>', eos_token: '</s>', tools: plan.hasTools ? tools : null };
    const turns = [...entries.entries()]
      .filter(([, { isTrained }]) => isTrained)
      .map(([at]) => turnOf(entries.slice(0, at + 1), variables));
    return { turns, row: { messages: entries.map(({ given }) => given), tools: variables.tools } };
  });
  const requests = chats.flatMap(({ turns }) => turns.flatMap((turn) => Object.values(turn.requests).flat()));
  const withValues = valueRequests.map(([values, tool]) => callRequest(values, tool));
  const texts = renderInPython(library, [
    { source, requests: [...requests.map((each) => JSON.stringify(each)), ...withValues] },
  ])[0]!;
  const differences = withValues.flatMap((request, at) => {
    const expected = texts[requests.length + at] ?? null;
    const actual = renderHere(source, request);
    if (actual !== null || expected === null) assert.equal(actual, expected, `${name}: ${request}`);
    return actual === expected ? [] : `it cannot render ${request}`;
  });
  const rendered = new Map(requests.map((request, at) => [request, texts[at] ?? undefined]));
  const encoder = new Encoder(tokenizer, { ...tokenizer, chatTemplate: source, assistantOnlyLoss: true });
  const refusals = chats.flatMap(({ turns, row }) => {
    let sequences: Uint32Array[];
    try {
      ({ sequences } = encoder.encodeRow(row, { format: 'messages' }));
    } catch (error) {
      const isRendered = turns.every(({ requests: { whole } }) =>
        wordsIn(whole).every((word) => rendered.get(whole)?.includes(word)),
      );
      return isRendered && turns.length > 0 ? `${(error as Error).message}: ${JSON.stringify(row.messages)}` : [];
    }
    const runs = runsOf(sequences);
    const shown = JSON.stringify([name, row.messages, runs.map(({ ids }) => tokenizer.decode(ids))]);
    assert.equal(runs.length, turns.length, shown);
    for (const [at, { before, ids }] of runs.entries()) {
      const { entry } = turns[at]!;
      assert.deepEqual(wordsIn(tokenizer.decode(ids)), wordsIn(entry.given), shown);
      assert.doesNotMatch(tokenizer.decode(ids), /\\"city|<think>.*<think>|\[object/s, shown);
      const end = ids.findLastIndex((id) => tokenizer.decode([id]).trim() !== '');
      assert.equal(
        ids.findIndex((id) => tokenizer.stopTokenIds!.includes(id)),
        end,
        shown,
      );
      const expected = allowedPrompts(turns[at]!, (all) => all.flatMap((request) => rendered.get(request) ?? []));
      // Without any, the template takes the arguments of calls only as text.
      if (expected.length > 0 && !expected.includes(tokenizer.decode(before)))
        assert.equal(tokenizer.decode(before), expected[0], shown);
    }
    return [];
  });
  for (const plan of samples) {
    const allowsSecondTag = !secondTagTurnsThinkingOff.test(name);
    const hasSecondTag = plan.exchanges.at(-1)!.answer.reasoning === 'twoTags';
    if (allowsSecondTag || !hasSecondTag) checkPair(name, encoder, tokenizer, plan);
    if (allowsSecondTag) checkSecondTag(name, encoder, tokenizer, plan);
  }
  return [...differences, ...refusals];
}

/** Checks that a pair is trained if each of its answers is, and that its two answers have the same prompt. */
function checkPair(name: string, encoder: Encoder, tokenizer: Tokenizer, plan: Plan): void {
  const entries = chatOf(plan);
  const { sent, reasoning, rawOutput } = entries.pop()!;
  const row = { prompt: entries.map(({ given }) => given), tools: plan.hasTools ? tools : null };
  const chosen = [{ ...sent, ...(rawOutput ? { content: rawOutput } : { reasoning_content: reasoning }) }];
  const rejected = [{ role: 'assistant', content: 'the zq1001x é.', reasoning_content: plan.rejectedReasoning }];
  // The caller checks which chats a template may refuse.
  if (![chosen, rejected].every((completion) => isAccepted(encoder, { ...row, completion }))) return;
  const runs = runsOf(encoder.encodeRow({ ...row, chosen, rejected }, { format: 'preference' }).sequences);
  const shown = JSON.stringify([name, row.prompt, chosen, rejected]);
  const prompts = runs.map(({ before }) => tokenizer.decode(before));
  const answers = runs.map(({ ids }) => tokenizer.decode(ids));
  assert.deepEqual(answers.map(wordsIn), [chosen, rejected].map(wordsIn), shown);
  assert.equal(prompts[0], prompts[1], shown);
  // Gemma 4's prompt may open the thought channel. A server takes all text for reasoning until the channel is closed.
  for (const answer of answers) assert.doesNotMatch(prompts[0] + answer, /<\|channel>(?![^]*<channel\|>)/, shown);
}

/** Checks that a second `</think>` in one answer of a pair does not change the tokens of the other answer. */
function checkSecondTag(name: string, encoder: Encoder, tokenizer: Tokenizer, plan: Plan): void {
  const entries = chatOf(plan);
  const { sent, reasoning } = entries.pop()!;
  const row = { prompt: entries.map(({ given }) => given), tools: plan.hasTools ? tools : null };
  const answerWith = (content: string) => [{ role: 'assistant', content }];
  const output = rawOutputOf('the zq1002x é.', 'the zq1003x é.');
  const oneTag = answerWith(output);
  const twoTags = answerWith(`${output}</think>the zq1004x é.`);
  const others: object[][] = [answerWith(rawOutputOf('the zq1005x é.', 'the zq1006x é.'))];
  if (reasoning !== undefined) others.push([{ ...sent, reasoning_content: reasoning }]);
  const runsOfPair = (chosen: object[], rejected: object[]) => {
    const { sequences } = encoder.encodeRow({ ...row, chosen, rejected }, { format: 'preference' });
    return runsOf(sequences).map(({ before, ids }) => [tokenizer.decode(before), tokenizer.decode(ids)]);
  };
  for (const other of others) {
    if (![other, oneTag, twoTags].every((completion) => isAccepted(encoder, { ...row, completion }))) continue;
    const shown = JSON.stringify([name, row.prompt, other]);
    const [chosen, rejected] = runsOfPair(other, twoTags);
    assert.equal(chosen![0], rejected![0], shown);
    assert.deepEqual(chosen, runsOfPair(other, oneTag)[0], shown);
    assert.deepEqual(runsOfPair(twoTags, other)[1], runsOfPair(oneTag, other)[1], shown);
  }
}

function isAccepted(encoder: Encoder, row: object): boolean {
  try {
    encoder.encodeRow(row, { format: 'prompt-completion' });
    return true;
  } catch {
    return false;
  }
}

const expressions = [
  ...'a, [a], a ~ b, a == b, a in b, a and b, a or b, not a, a[b], a.items is defined, a.length, a[-1], a[1:], a[::-1]'.split(
    ', ',
  ),
  "'' + a",
  '[b] + a',
  '(a, b)',
  "a['items'] is string",
  'a.items() | list',
  'a.get(b, 0)',
  "{'k': a}.k",
  ...['strip()', "rstrip('a😀')", 'split()', 'split(none, 1)', 'split(b, 1)', 'replace(b, "x")', 'startswith(b)'].map(
    (call) => `a.${call}`,
  ),
  ...'string trim length list first upper capitalize indent tojson tojson(indent=2) tojson(true,sort_keys=true) join(",") default(b,true) dictsort items|list select|list map("string")|list reject("equalto",b)|list'
    .split(' ')
    .map((filter) => `a | ${filter}`),
  ...'none string number integer float boolean mapping iterable sequence'.split(' ').map((test) => `a is ${test}`),
];

const binary = '+ - * / // ** ~ ~ + == != < <= > >= in and or'.split(' ').concat('not in');
// `%` formats a text, which is not supported, and Jinja2 reads an `if` or `in` after a test as its argument.
const postfix = ['% 2', '% -0.5', 'is odd ~ 1', 'is not string == true', 'is defined and 1'];
const filters = 'string length abs int float first list default(1) tojson'.split(' ').map((name) => `| ${name}`);
const atoms =
  "0 1 2 3 5 -1 0.5 2.0 true false none 'a' 'b' '' '1' a b missing a[0] a[1:] b.k a[1].upper() (1,2)[1:]".split(' ');

/** Expressions as text, with few parentheses, so that precedence and chaining decide their meaning. */
const { whole } = fc.letrec<Record<'whole' | 'chain' | 'operand' | 'primary', string>>((tie) => {
  const mostly = (usual: string, ...others: string[]) =>
    fc.constantFrom(...others.flatMap((each) => [each, usual, usual, usual, usual]));
  const spaced = (...parts: fc.Arbitrary<string>[]) => fc.tuple(...parts).map((texts) => texts.join(' '));
  const enclosed = (open: string, close: string) => spaced(fc.constant(open), tie('whole'), fc.constant(close));
  const rest = fc.array(spaced(fc.constantFrom(...binary), tie('operand')), { maxLength: 3 });
  const conditional = spaced(tie('chain'), fc.constant('if'), tie('chain'), mostly('else 7', '', 'else 8 if a'));
  return {
    whole: fc.oneof({ weight: 9, arbitrary: tie('chain') }, conditional),
    chain: spaced(
      mostly('', 'not'),
      tie('operand'),
      rest.map((parts) => parts.join(' ')),
    ),
    operand: spaced(mostly('', '', '-', '+'), tie('primary'), mostly('', ...postfix, ...filters)),
    primary: fc.oneof(
      { maxDepth: 2 },
      { weight: 20, arbitrary: fc.constantFrom(...atoms) },
      { weight: 3, arbitrary: enclosed('(', ')') },
      enclosed('[', ']'),
      enclosed('(1,', ')'),
      enclosed("({'k':", '})'),
    ),
  };
});

describe('Jinja expressions @e2e', function () {
  this.timeout(600_000);
  it('have the text and the errors of Jinja2 for any JSON values', () => {
    const pairs = fc.sample(fc.tuple(json.value, json.value), { numRuns: 400, seed: 0 });
    const requests = pairs.flatMap(([a, b]) => [`{"a":${a},"b":${b}}`, `{"a":${a},"b":${a}}`]);
    const loop = '{% for x in a %}{{ x }}{% if loop.index0 %}{% break %}{% endif %}{% else %}-{% endfor %}';
    const templates = [loop, ...expressions.map((each) => `{{ ${each} }}`)].map((source) => ({ source, requests }));
    const expected = renderInPython(install(), templates);
    const differences = templates.flatMap(({ source }, template) => {
      const at = requests.findIndex((request, each) => renderHere(source, request) !== expected[template]![each]);
      return at < 0 ? [] : [[source, requests[at], renderHere(source, requests[at]!), expected[template]![at]]];
    });
    assert.deepEqual(differences, []);
  });

  it('have the text and the errors of Jinja2 however they are composed', () => {
    const sources = fc.sample(whole, { numRuns: 5000, seed: 0 }).map((each) => `{{ ${each} }}`);
    const request = '{"a":[1,"a"],"b":{"k":2}}';
    const expected = renderInPython(
      install(),
      sources.map((source) => ({ source, requests: [request] })),
    ).flat();
    assert.ok(expected.filter((text) => text !== null).length > 1000);
    const results = sources.map((source, at) => [source, renderHere(source, request), expected[at]]);
    const differences = results.filter(([, here, there]) => here !== there);
    assert.deepEqual(differences.slice(0, 10), []);
  });
});

describe("TRL's chat templates", function () {
  this.timeout(3_600_000);

  it("train only Gemma 4's answers, each with the end of its turn @e2e", async () => {
    const templates = join(install(), 'trl/chat_templates');
    using folder = mkdtempDisposableSync(join(tmpdir(), 'hayate-templates-'));
    const files = readdirSync(templates).filter((file) => file.startsWith('gemma4'));
    assert.ok(files.length >= 10);
    const roles = ['system', 'user', 'assistant', 'user', 'assistant'];
    const messages = roles.map((role, at) => ({ role, content: `Text ${at}.` }));
    for (const file of files) {
      const source = readFileSync(join(templates, file), 'utf8');
      const tokenizer = await tokenizerFor(join(folder.path, file), source);
      const encoder = new Encoder(tokenizer, { ...tokenizer, chatTemplate: source, assistantOnlyLoss: true });
      const runs = runsOf(encoder.encodeRow({ messages }, { format: 'messages' }).sequences);
      const trained = runs.map(({ ids }) => tokenizer.decode(ids).trimEnd());
      assert.deepEqual(trained, ['Text 2.<turn|>', 'Text 4.<turn|>'], file);
      // Unless they are asked to think, the large models are prompted with an empty thought.
      for (const { before } of runs)
        assert.match(
          tokenizer.decode(before),
          /^<s><\|turn>system\n[^]*<\|turn>model\n(<\|channel>thought\n<channel\|>)?$/,
          file,
        );
    }
  });

  it("train gpt-oss's reasoning, calls and answers as Harmony's template renders them @e2e", async () => {
    const library = install();
    const source = readFileSync(join(library, 'trl/chat_templates/gptoss.jinja'), 'utf8');
    using folder = mkdtempDisposableSync(join(tmpdir(), 'hayate-templates-'));
    const tokenizer = await tokenizerFor(join(folder.path, 'model'), source);
    const stops = tokenizer.stopTokenIds!.map((id) => tokenizer.decode([id]));
    assert.deepEqual(stops, ['</s>', '<|return|>', '<|call|>']);

    const call = { type: 'function', function: { name: 'find', arguments: { city: 'Oslo' } } };
    const messages = [
      { role: 'system', content: 'Be brief.' },
      { role: 'user', content: 'Where?' },
      { role: 'assistant', content: '', thinking: 'Look.', tool_calls: [call] },
      { role: 'tool', content: 'north' },
      { role: 'assistant', content: 'North.', thinking: 'Found.' },
      { role: 'user', content: 'Sure?' },
      { role: 'assistant', content: 'Yes.' },
    ];
    const encoder = new Encoder(tokenizer, { ...tokenizer, chatTemplate: source, assistantOnlyLoss: true });
    const chat_template_kwargs = { reasoning_effort: 'high' };
    const { sequences } = encoder.encodeRow({ messages, tools, chat_template_kwargs }, { format: 'messages' });
    const runs = runsOf(sequences).map(({ before, ids }) => [tokenizer.decode(before), tokenizer.decode(ids)]);
    const analysis = (text: string) => `<|channel|>analysis<|message|>${text}<|end|><|start|>assistant`;
    assert.deepEqual(
      runs.map(([, trained]) => trained),
      [
        `${analysis('Look.')} to=functions.find<|channel|>commentary json<|message|>{"city": "Oslo"}<|call|>`,
        `${analysis('Found.')}<|channel|>final<|message|>North.<|return|>`,
        '<|channel|>final<|message|>Yes.<|return|>',
      ],
    );
    const requestFor = (count: number, add_generation_prompt: boolean) =>
      JSON.stringify({ messages: messages.slice(0, count), tools, ...chat_template_kwargs, add_generation_prompt });
    const requests = [...[2, 4, 6].map((count) => requestFor(count, true)), requestFor(7, false)];
    const texts = [...runs.map(([prompt]) => prompt), runs[2]!.join('')];
    assert.deepEqual([texts], renderInPython(library, [{ source, requests }]));
    // The answer after a call continues its sequence. The next question makes the template drop the reasoning.
    assert.equal(sequences.length, 2);

    const samples = fc.sample(plans, { numRuns: 10, seed: 0 });
    assert.deepEqual(check(library, 'gptoss', source, tokenizer, samples, []), []);
  });

  for (const name of ['gemma4_v5', 'gemma4_v10'])
    it(`train random chats and pairs with the thinking switch of ${name} @e2e`, async () => {
      const library = install();
      const source = readFileSync(join(library, `trl/chat_templates/${name}.jinja`), 'utf8');
      using folder = mkdtempDisposableSync(join(tmpdir(), 'hayate-templates-'));
      const tokenizer = await tokenizerFor(join(folder.path, 'model'), source);
      const samples = fc.sample(plans, { numRuns: 20, seed: 0 });
      // Gemma 4's templates write a call's text after its result, so reasoning that follows such a call is refused.
      for (const { steps } of samples.flatMap(({ exchanges }) => exchanges))
        for (const each of steps) {
          each.hasText = false;
          // An answer with two closing tags is text too.
          if (each.answer.reasoning === 'twoTags') each.answer.reasoning = 'inline';
        }
      assert.deepEqual(check(library, name, source, tokenizer, samples, []), []);
    });

  it('keep thinking off in a pair whose only think tags are trained as text @e2e', async () => {
    const chatTemplate = readFileSync(join(install(), 'trl/chat_templates/qwen3_5_nothink.jinja'), 'utf8');
    using folder = mkdtempDisposableSync(join(tmpdir(), 'hayate-templates-'));
    const tokenizer = await tokenizerFor(join(folder.path, 'model'), chatTemplate);
    const encoder = new Encoder(tokenizer, { ...tokenizer, chatTemplate, assistantOnlyLoss: true });
    const saying = (role: string, content: string) => [{ role, content }];
    for (const content of ['Use <think> and </think> tags.', 'Sun.\n</think>\n\nBad</think>\n\nWorse']) {
      const answers = { chosen: saying('assistant', 'Plain'), rejected: saying('assistant', content) };
      const { sequences } = encoder.encodeRow({ prompt: saying('user', 'Why?'), ...answers }, { format: 'preference' });
      for (const { before } of runsOf(sequences)) assert.match(tokenizer.decode(before), /<think>\n\n<\/think>\n\n$/);
    }
  });

  for (const name of ['qwen3', 'qwen3_5_nothink', 'glm4moe', 'nemotron_3_nano'])
    it(`train random chats and pairs that have raw outputs with ${name} @e2e`, async () => {
      const library = install();
      const source = readFileSync(join(library, `trl/chat_templates/${name}.jinja`), 'utf8');
      using folder = mkdtempDisposableSync(join(tmpdir(), 'hayate-templates-'));
      const tokenizer = await tokenizerFor(join(folder.path, 'model'), source);
      const samples = fc.sample(plans, { numRuns: 20, seed: 0 });
      const forms = samples.map(({ exchanges }) => exchanges.at(-1)!.answer.reasoning);
      assert.ok(forms.includes('oneTag') && forms.includes('twoTags'));
      assert.deepEqual(check(library, name, source, tokenizer, samples, []), []);
    });

  for (const [numRuns, stride, tag] of [
    [2, 10, 'for every tenth template @e2e'],
    [2, 1, '@e2e @slow'],
    [40, 1, '@long'],
  ] as const)
    it(`train each turn of ${numRuns} random chats once, after its prompt and up to a stop token ${tag}`, async () => {
      const library = install();
      const templates = join(library, 'trl/chat_templates');
      const folder = mkdtempSync(join(tmpdir(), 'hayate-templates-'));
      const names = readdirSync(templates).flatMap((file) => /^(.*)\.jinja$/.exec(file)?.[1] ?? []);
      assert.ok(names.length > 200);
      const problems: string[] = [];
      try {
        for (const [seed, name] of names.entries()) {
          if (seed % stride !== 0) continue;
          const source = readFileSync(join(templates, `${name}.jinja`), 'utf8');
          const tokenizer = await tokenizerFor(join(folder, name), source);
          const values = fc.sample(fc.tuple(json.object, json.value), { numRuns, seed });
          const refusals = check(library, name, source, tokenizer, fc.sample(plans, { numRuns, seed }), values);
          const documented = documentedRefusals.find((each) => each.name.test(name));
          const refusal = refusals.find((each) => !documented?.refusal.test(each));
          if (refusal !== undefined && !mayRefuse.some((pattern) => pattern.test(name)))
            problems.push(`${name}: ${refusal}`);
        }
      } finally {
        rmSync(folder, { recursive: true });
      }
      assert.deepEqual(problems, []);
    });
});

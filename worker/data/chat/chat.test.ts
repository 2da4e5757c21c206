import assert from 'node:assert/strict';
import { mkdirSync, readFileSync } from 'node:fs';
import { pathToFileURL } from 'node:url';
import { fromPretrained } from '../../models/hugging-face/from-pretrained.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { readTokens } from '../corpus/corpus.ts';
import { labelBit } from '../corpus/encode.ts';
import { type TextDatasetOptions, textDataset } from '../corpus/text-dataset.ts';
import { corpusAt } from '../testing/corpus.ts';
import { DataServer } from '../testing/data-server.ts';
import { fixture } from '../testing/shards.ts';
import { ChatTemplate, withToolTemplate } from './chat-template.ts';
import { compileJinja } from './jinja.ts';

interface Case {
  template: string | null;
  assistantOnlyLoss: boolean;
  row: object;
  ids: number[];
  labels: number[];
}

/** Written by trl_reference.py. */
const reference: {
  templates: Record<string, string>;
  tokenizers: Record<string, { tokenizer: object; config: object; cases: Case[] }>;
} = JSON.parse(readFileSync(new URL('./testing/trl-reference.jsonl', import.meta.url), 'utf8'));

const withoutTags = (template: string) =>
  template.replaceAll(/\s*\{%- (end)?generation -%\}\s*|\{% (end)?generation %\}/g, '');
const [user, assistant] = [
  { role: 'user', content: 'cat' },
  { role: 'assistant', content: 'dog' },
];
/** The length of the header in eight bytes, and the header. */
const withoutTensors = `\x02${'\0'.repeat(7)}{}`;

describe('Chats and completions', () => {
  let server: DataServer;
  const tokenizers: Record<string, Tokenizer> = {};
  before(async () => {
    server = await DataServer.start();
    for (const [name, { tokenizer, config }] of Object.entries(reference.tokenizers)) {
      mkdirSync(server.path(name));
      const files = { tokenizer, tokenizer_config: config, config: { model_type: 'llama' } };
      for (const [file, json] of Object.entries(files)) server.write(`${name}/${file}.json`, JSON.stringify(json));
      server.write(`${name}/model.safetensors`, withoutTensors);
      tokenizers[name] = (await fromPretrained(server.path(name))).tokenizer;
    }
  });
  after(() => server.close());

  const open = (rows: object[], options: Partial<Omit<TextDatasetOptions, 'packing'>> = {}) =>
    textDataset(server.write('a.jsonl', rows.map((row) => JSON.stringify(row)).join('\n')), {
      tokenizer: tokenizers['sentence_piece']!,
      sequenceLength: 256,
      chatTemplate: withoutTags(reference.templates['chatml']!),
      packing: false,
      ...options,
    });

  for (const [name, { cases }] of Object.entries(reference.tokenizers))
    for (const hasTags of [true, false])
      it(`have TRL's ids and labels with the tokenizer ${name}, ${hasTags ? 'with' : 'without'} generation tags`, async () => {
        for (const { template, assistantOnlyLoss, row, ids, labels } of cases) {
          const source = reference.templates[template ?? ''];
          const chatTemplate = hasTags ? source : source && withoutTags(source);
          const options = { tokenizer: tokenizers[name]!, chatTemplate, assistantOnlyLoss };
          // TRL trains on an empty answer instead.
          if (JSON.stringify(row).includes('tool_calls') && template !== 'reasoning') {
            await assert.rejects(open([row], options), /leaves out the tool_calls/);
            continue;
          }
          const { numSamples, getItem } = await open([row], options);
          const { messages = [] } = row as { messages?: { role: string }[] };
          // TRL trains the only answer as the template has rewritten it.
          if (template === 'reasoning' && messages.at(-1)?.role === 'user') {
            const expected = await open([{ messages: messages.slice(0, -1) }], options);
            assert.deepEqual(await getItem(0), await expected.getItem(0));
            continue;
          }
          const { x, y } = await getItem(numSamples - 1);
          // TRL also trains the earlier turns as the template has rewritten them.
          const start = numSamples > 1 ? labels.findLastIndex((id, at) => id >= 0 && labels[at - 1] === -100) : 0;
          const trained = labels.slice().fill(-100, 0, start);
          const answers = messages.filter(({ role }) => role === 'assistant').length;
          assert.equal(numSamples, (template === 'reasoning' && answers) || 1);
          const padded = (values: number[], padding: number) => Array.from(x, (_, at) => values[at] ?? padding);
          const expected = { template, row, x: padded(ids, 0), y: padded(trained.slice(1), -100) };
          assert.deepEqual({ template, row, x: [...x], y: [...y] }, expected);
        }
      });

  it('never double BOS or EOS', async () => {
    const first = async (prompt: string, completion: string) =>
      await (await open([{ prompt, completion }], { chatTemplate: undefined })).getItem(0);
    assert.deepEqual(await first('<s>[INST]', ' dog</s>'), await first('<s>[INST]', ' dog'));
    const { x } = await first('<s>cat', ' dog</s>\n');
    const count = (token: string) => x.filter((id) => id === tokenizers['sentence_piece']!.tokenToId(token)).length;
    assert.deepEqual([count('<s>'), count('</s>')], [1, 1]);
  });

  it('are also read in the formats of ShareGPT and Alpaca, and as a string of JSON', async () => {
    const first = async (row: object) => await (await open([row])).getItem(0);
    const expected = await first({ messages: [{ role: 'user', content: 'a\n\nb' }, assistant] });
    const conversations = [
      { from: 'human', value: 'a\n\nb' },
      { from: 'gpt', value: 'dog' },
    ];
    assert.deepEqual(await first({ conversations }), expected);
    assert.deepEqual(await first({ conversations: JSON.stringify(conversations) }), expected);
    assert.deepEqual(await first({ instruction: 'a', input: 'b', output: 'dog' }), expected);
  });

  it('keep the system prompt and the history that ShareGPT and Alpaca rows have as columns', async () => {
    const first = async (row: object) => await (await open([row])).getItem(0);
    const system = { role: 'system', content: 'red' };
    const expected = await first({ messages: [system, user, assistant] });
    assert.deepEqual(await first({ system: 'red', conversations: [user, assistant] }), expected);
    assert.deepEqual(await first({ system: 'red', conversations: [system, user, assistant] }), expected);
    assert.deepEqual(await first({ system: 'red', instruction: 'cat', output: 'dog' }), expected);
    assert.deepEqual(
      await first({ system: '', history: [['cat', 'dog']], instruction: 'cat', output: 'dog' }),
      await first({ prompt: [user, assistant, user], completion: [assistant] }),
    );
  });

  it('are the same if every list and object is the JSON text of a CSV cell', async () => {
    const chatTemplate = `{{ colour }}{{ tools | tojson }}${reference.templates['chatml']}`;
    const checksumOf = async (file: string, format: 'preference' | undefined) => {
      const options = { tokenizer: tokenizers['sentence_piece']!, chatTemplate, format };
      return (await corpusAt(file, options)).corpus.checksum;
    };
    const other = { ...assistant, content: 'red' };
    for (const [row, format] of [
      [{ messages: [user, assistant], tools: [{ name: 'a' }], chat_template_kwargs: { colour: 'red' } }],
      [{ prompt: [user], completion: [assistant] }],
      [{ prompt: [user], chosen: [assistant], rejected: [other] }, 'preference'],
      [{ chosen: [user, assistant], rejected: [user, other] }, 'preference'],
    ] as const) {
      const cells = Object.values(row).map((value) => `"${JSON.stringify(value).replaceAll('"', '""')}"`);
      const csv = server.write('a.csv', `${Object.keys(row).join()}\n${cells.join()}`);
      const jsonl = server.write('a.jsonl', JSON.stringify(row));
      assert.equal(await checksumOf(csv, format), await checksumOf(jsonl, format), Object.keys(row).join());
    }
  });

  it("strip only the characters that the template names, so that Qwen3's keeps an answer's indentation", () => {
    const render = compileJinja(
      "{{ a.lstrip('\\n') }}|{{ a.rstrip('\\n') }}|{{ a.strip('\\n x') }}|{{ a.strip(none) }}",
    );
    assert.equal(render({ a: '\n  x y \n' }), '  x y \n|\n  x y |y|x y');
  });

  it('refuse a row of which the template would leave out a message or a tool call', async () => {
    const chatTemplate = `{% for m in messages if m.role != 'developer' %}[INST]{{ m.content | replace('a', '@') }}</s>{% endfor %}`;
    const options = { chatTemplate, assistantOnlyLoss: false };
    await open([{ messages: [user, assistant] }], options);
    const developer = { role: 'developer', content: 'Be brief.' };
    await assert.rejects(
      open([{ messages: [user, developer, assistant] }], options),
      /leaves out message 2 .developer/,
    );
    const quoting = { role: 'user', content: `Why "${developer.content}"?` };
    await assert.rejects(open([{ messages: [developer, quoting, assistant] }], options), /leaves out message 1/);
    const repeated = [...Array(2000).fill(user), assistant];
    await assert.rejects(open([{ messages: repeated }], options), /too many messages \(2001\)/);
    const call = { role: 'assistant', content: null, tool_calls: [{ function: { name: 'f', arguments: {} } }] };
    await assert.rejects(open([{ messages: [user, call] }], options), /leaves out the tool_calls of message 2/);
    await open([{ messages: [user, { ...assistant, tool_calls: [] }] }], options);
    const withCall = chatTemplate.replace('</s>', '{{ m.tool_calls[0] | tojson if m.tool_calls }}</s>');
    await open([{ messages: [user, call] }], { chatTemplate: withCall });
    const twice = { ...call, tool_calls: ['Oslo', 'Rome'].map((city) => ({ name: 'f', arguments: { city } })) };
    await assert.rejects(open([{ messages: [user, twice] }], { chatTemplate: withCall }), /leaves out the tool_calls/);
    const edited = { ...assistant, content: 'a dog' };
    await assert.rejects(
      open([{ messages: [user, edited] }], options),
      /leaves out the content of message 2, or changes/,
    );
  });

  it('name a bad row by file and line', async () => {
    const good = { messages: [user, assistant] };
    const raising = "{% if messages[0].role == 'system' %}{{ raise_exception('no system role') }}{% endif %}";
    const chatTemplate = raising + reference.templates['plain']!.replace('m.content + eos_token', 'm.content');
    for (const [row, error] of [
      [{ messages: [user, { role: 'bot', content: 'a' }] }, /message 2 has an unknown role ⟪'bot'⟫/],
      [{ messages: [user] }, /no assistant turn/],
      [{ messages: [user, { role: 'assistant' }] }, /content of message 2/],
      [{ messages: [{ ...user, role: 'system' }, assistant] }, /raises an error: no system role; change/],
      [{ messages: [user, { ...assistant, weight: 0.5 }] }, /weight of message 2 is not 0, 1 or a boolean ⟪0.5⟫/],
      [{ messages: [{ ...user, content: [{ type: 'image' }] }, assistant] }, /only training on text/],
      [{ messages: [user, { from: 'function_call', value: '{"name":"f","arguments":"a"}' }] }, /are not an object/],
      [{ ...good, tools: { name: 'a' } }, /column tools is not a list/],
      [{ ...good, chat_template_kwargs: [] }, /column chat_template_kwargs is not an object/],
      [{ text: 'a' }, /column messages is not a list/],
    ] as const)
      await assert.rejects(
        open([good, row], { chatTemplate }),
        new RegExp(`a\\.jsonl \\(line 2\\): .*${error.source}`),
      );
  });

  it('refuse a template that is missing, invalid or unbounded', async () => {
    const rows = [{ messages: [user, assistant] }];
    const each = (body: string) => `{% for m in messages %}${body}{% endfor %}`;
    for (const [chatTemplate, error] of [
      [undefined, /has no chat template; use .* or set chatTemplate/],
      ['{% if %}', /chat template is invalid/],
      ['{{ range(10 ** 10) }}', /range of more than/],
      ['{% set n = namespace(a=[1]) %}{% for i in range(40) %}{% set n.a = n.a + n.a %}{% endfor %}', /too large/],
      [
        '{% set n = namespace(a="a" * 9999) %}{% for i in range(60) %}{% set n.a = [n.a, n.a] %}{% endfor %}{{ n.a }}',
        /too large/,
      ],
      [each('{{ m.content }}{{ m.content }}.'), /exactly once/],
    ] as const)
      await assert.rejects(open(rows, { chatTemplate }), error);
  }).timeout(60_000);

  it('count the length of a text or a list as work, however an operation reaches it @integration', () => {
    const start = "{% set s = 'a' * 9000000 %}{% set t = 'a' * 9000000 %}{% set l = range(99999) %}";
    const onTexts = ['s.upper()', 's | lower', "'b' in s", '[s] == [t]', "'a'.startswith(s)", 's is upper'];
    const onContainers = ["[s] | map('upper')", '[s] | unique', 'l + []', '{s: 1}[t]', "[s] ~ ''", '[s] | tojson'];
    // A fast search uses up most steps first, since the slow operations would take many seconds for all of them.
    const searches = "{% for i in range(31) %}{% set x = 'b' in s %}{% endfor %}";
    const repeat = (operation: string) =>
      compileJinja(`${start}${searches}{% for i in range(9999) %}{% set x = ${operation} %}{% endfor %}`)({});
    assert.equal(repeat('[s, t, l]'), '');
    for (const operation of [...onTexts, ...onContainers])
      assert.throws(() => repeat(operation), /more than 10000000 steps/, operation);
  }).timeout(60_000);

  it('count each item of a slice as a step @integration', () => {
    const slicing = compileJinja("{% set s = 'a' * 999999 %}{% for i in range(11) %}{% set x = s[::-1] %}{% endfor %}");
    assert.throws(() => slicing({}), /more than 10000000 steps/);
  }).timeout(60_000);

  /** The sequences of some rows, with their labels in brackets. */
  async function shown(rows: object[] | URL, options: Partial<Parameters<typeof corpusAt>[1]> = {}) {
    const tokenizer = tokenizers['byte_level']!;
    const file =
      rows instanceof URL ? rows : server.write('a.jsonl', rows.map((row) => JSON.stringify(row)).join('\n'));
    const { corpus } = await corpusAt(file, { tokenizer, chatTemplate: short, ...options });
    const texts = Array.from(corpus.ends, (end, at) => {
      const tokens = [...readTokens(corpus, corpus.ends[at - 1] ?? 0, end)];
      const pieces = tokens.map((token) => tokenizer.decode([token % labelBit]));
      return pieces.map((piece, each) => (tokens[each]! >= labelBit ? `⟦${piece}⟧` : piece)).join('');
    });
    return { texts: texts.map((text) => text.replaceAll('⟧⟦', '')), unused: corpus.unused };
  }
  const textsOf = async (...args: Parameters<typeof shown>) => (await shown(...args)).texts;
  const templateWith = (body: string, cue = '') =>
    `{% for m in messages %}{{ m.role[0] }}:${body}{% endfor %}{% if add_generation_prompt %}a:${cue}{% endif %}`;
  const calls =
    '{% for call in m.tool_calls or [] %}{{ call.function.name }}{{ call.function.arguments | tojson }}{% endfor %}';
  const short = templateWith(`{{ m.content }}${calls}</s>`);
  const forgetful = templateWith(
    '{% if loop.last and m.reasoning_content %}({{ m.reasoning_content }}){% endif %}{{ m.content }}</s>',
  );
  const thinking = (content: string) => ({ role: 'assistant', content: `<think>\nhm\n</think>\n\n${content}` });

  it('are split where the template removes the reasoning of an earlier turn, in whichever form it is', async () => {
    const parts = [{ type: 'thinking', thinking: 'hm' }, ...['d', 'og'].map((text) => ({ type: 'text', text }))];
    for (const first of [thinking('dog'), { ...assistant, reasoning: 'hm' }, { ...assistant, content: parts }])
      assert.deepEqual(
        await textsOf([{ messages: [user, first, user, assistant, user, thinking('no')] }], {
          chatTemplate: forgetful,
        }),
        ['u:cat</s>a:⟦(hm)dog</s>⟧', 'u:cat</s>a:dog</s>u:cat</s>a:⟦dog</s>⟧u:cat</s>a:⟦(hm)no</s>⟧'],
      );
  });

  it('take think tags for text unless they begin the answer, or only close a thought', async () => {
    for (const content of ['a </think> b </think> c', 'a <think>b</think> c']) {
      const rows = [{}, { reasoning: 'hm' }].map((more) => ({ messages: [user, { ...assistant, content, ...more }] }));
      assert.deepEqual(await textsOf(rows, { chatTemplate: forgetful }), [
        `u:cat</s>a:⟦${content}</s>⟧`,
        `u:cat</s>a:⟦(hm)${content}</s>⟧`,
      ]);
    }
  });

  it('label each message once if all roles are trained, but no masked turn', async () => {
    const messages = [user, thinking('dog'), user, { ...assistant, train: false }, user, assistant, user];
    assert.deepEqual(await textsOf([{ messages }], { chatTemplate: forgetful, assistantOnlyLoss: false }), [
      '⟦u:cat</s>a:(hm)dog</s>⟧',
      'u:cat</s>a:dog</s>u:cat</s>a:dog</s>u:⟦cat</s>a:dog</s>u:cat</s>⟧',
    ]);
  });

  it('keep reasoning that the template does not know, or removes even from the last turn', async () => {
    const expected = ['u:cat</s>a:⟦<think>\nhm\n</think>\n\ndog</s>⟧'];
    assert.deepEqual(await textsOf([{ messages: [user, { ...assistant, reasoning_content: 'hm' }] }]), expected);
    const chatTemplate = templateWith("{{ m.content.split('</think>')[-1] }}</s>", '<think>\n');
    assert.deepEqual(
      await textsOf(
        [thinking('dog'), assistant].map((each) => ({ messages: [user, each] })),
        { chatTemplate },
      ),
      ['u:cat</s>a:<think>\n⟦hm\n</think>\n\ndog</s>⟧', 'u:cat</s>a:<think>\n⟦\n</think>\n\ndog</s>⟧'],
    );
  });

  it("have one pair of think tags if the template also writes the prompt's tags before the last answer", async () => {
    // Nemotron Nano 2's template treats the last answer as the continuation of the generation prompt.
    const trainedAfter = (cue: string, ...answers: object[]) => {
      const body = `{% if loop.last and m.role == 'assistant' %}{{ '${cue}' }}{% endif %}{{ m.content }}</s>`;
      const rows = answers.map((answer) => ({ messages: [user, answer] }));
      return textsOf(rows, { chatTemplate: templateWith(body, cue) });
    };
    const withoutThought = { ...assistant, content: '<think></think>dog' };
    assert.deepEqual(await trainedAfter('<think>\n', thinking('dog'), assistant, withoutThought), [
      'u:cat</s>a:<think>\n⟦hm\n</think>\n\ndog</s>⟧',
      'u:cat</s>a:<think>\n⟦\n</think>\n\ndog</s>⟧',
      'u:cat</s>a:<think>\n⟦</think>dog</s>⟧',
    ]);
    for (const answer of [assistant, withoutThought])
      assert.deepEqual(await trainedAfter('<think></think>', answer), ['u:cat</s>a:<think></think>⟦dog</s>⟧']);
  });

  describe('with a thinking switch', () => {
    const body = '{% if m.reasoning_content %}({{ m.reasoning_content }}){% endif %}{{ m.content }}</s>';
    const chatTemplate = `{{ 'think ' if enable_thinking }}${templateWith(body)}`;

    it('turn thinking on for each answer that has reasoning, unless the row sets the switch', async () => {
      const messages = [user, assistant, user, thinking('no')];
      const rows = [{ messages }, { messages, chat_template_kwargs: { enable_thinking: false } }];
      assert.deepEqual(await textsOf(rows, { chatTemplate }), [
        'u:cat</s>a:⟦dog</s>⟧',
        'think u:cat</s>a:dog</s>u:cat</s>a:⟦(hm)no</s>⟧',
        'u:cat</s>a:⟦dog</s>⟧u:cat</s>a:⟦(hm)no</s>⟧',
      ]);
    });

    it('take blank reasoning for none', async () => {
      const rows = [{ messages: [user, { ...assistant, reasoning_content: '\n' }] }];
      for (const each of [chatTemplate, short])
        assert.deepEqual(await textsOf(rows, { chatTemplate: each }), ['u:cat</s>a:⟦dog</s>⟧']);
    });

    it("name the row's switch if it leaves no place for the reasoning", async () => {
      const strict = chatTemplate.replace('if m.reasoning_content', 'if enable_thinking and m.reasoning_content');
      const rows = [{ messages: [user, thinking('no')], chat_template_kwargs: { enable_thinking: false } }];
      await assert.rejects(textsOf(rows, { chatTemplate: strict }), /or the row's enable_thinking: false/);
    });

    it("label no prompt of a pair whose sides differ in a user's message", async () => {
      const system = { role: 'system', content: 'S' };
      const longer = { ...user, content: 'cat cat cat' };
      const rows = [{ chosen: [system, user, assistant], rejected: [system, longer, thinking('no')] }];
      assert.deepEqual(await textsOf(rows, { chatTemplate, format: 'preference' }), [
        'think s:S</s>u:cat</s>a:⟦dog</s>⟧',
        'think s:S</s>u:cat cat cat</s>a:⟦(hm)no</s>⟧',
      ]);
    });

    it('label the messages before and after such an answer if all roles are trained', async () => {
      const messages = [user, assistant, user, thinking('no'), user];
      assert.deepEqual(await textsOf([{ messages }], { chatTemplate, assistantOnlyLoss: false }), [
        '⟦u:cat</s>a:dog</s>⟧',
        'think u:cat</s>a:dog</s>u:⟦cat</s>a:(hm)no</s>u:cat</s>⟧',
      ]);
    });

    it('set the variable thinking only if the reasoning would be lost', async () => {
      const rows = [{ messages: [user, thinking('no')] }];
      // With this variable, Granite 3.3's template asks for tags that the answers lack.
      const likeGranite = `{{ 'tags ' if thinking }}${templateWith(body)}`;
      assert.deepEqual(await textsOf(rows, { chatTemplate: likeGranite }), ['u:cat</s>a:⟦(hm)no</s>⟧']);
      const needingIt = likeGranite.replace('if m.reasoning_content', 'if thinking and m.reasoning_content');
      assert.deepEqual(await textsOf(rows, { chatTemplate: needingIt }), ['tags u:cat</s>a:⟦(hm)no</s>⟧']);
    });

    it('leave thinking off if the template raises an error with it', async () => {
      const raising = `{{ raise_exception('no') if enable_thinking and messages[-1].content == 'no' }}${chatTemplate}`;
      const rows = [{ messages: [user, thinking('no')] }];
      assert.deepEqual(await textsOf(rows, { chatTemplate: raising }), ['u:cat</s>a:⟦(hm)no</s>⟧']);
    });

    it("give a pair's first answers the same switch, and decide later answers singly", async () => {
      const chosen = [assistant, user, assistant];
      const rejected = [thinking('no'), user, thinking('no')];
      assert.deepEqual(await textsOf([{ prompt: [user], chosen, rejected }], { chatTemplate, format: 'preference' }), [
        'think u:cat</s>a:⟦dog</s>⟧',
        'u:cat</s>a:dog</s>u:cat</s>a:⟦dog</s>⟧',
        'think u:cat</s>a:⟦(hm)no</s>⟧u:cat</s>a:⟦(hm)no</s>⟧',
      ]);
    });

    it("close Gemma 4's thought channel before an answer without reasoning", async () => {
      const channel = '{% if m.reasoning_content %}<|channel>thought {{ m.reasoning_content }}<channel|>{% endif %}';
      const opening = templateWith(`${channel}{{ m.content }}</s>`, '<|channel>thought ');
      const rows = [assistant, thinking('no')].map((answer) => ({ messages: [user, answer] }));
      const texts = await textsOf(rows, { chatTemplate: opening, tokenizer: tokenizers['byte_level']! });
      assert.deepEqual(
        texts.map((text) => text.replace(/[⟦⟧]/g, '')),
        ['u:cat</s>a:<|channel>thought <channel|>dog</s>', 'u:cat</s>a:<|channel>thought hm<channel|>no</s>'],
      );
    });
  });

  it('end a turn at its end token if the template always appends the generation prompt', async () => {
    const chatTemplate = '{% for m in messages %}<s>{{ m.role[0] }}:{{ m.content }}</s>{% endfor %}<s>a:';
    const tokenizer = tokenizers['sentence_piece']!;
    assert.deepEqual(new ChatTemplate(chatTemplate, tokenizer).endsOfTurns(), [
      tokenizer.eosTokenId,
      tokenizer.eosTokenId,
    ]);
    assert.deepEqual(await textsOf([{ messages: [user, assistant, user, assistant] }], { chatTemplate }), [
      '<s>u:cat</s><s>a:⟦dog</s>⟧<s>u:cat</s><s>a:⟦dog</s>⟧<s>a:',
    ]);
  });

  it('have the prompt of inference if the template moves the system prompt, and may begin with a greeting', async () => {
    const chatTemplate = `{% for m in messages[1:] %}{% if m.role == 'user' %}[{{ messages[0].content if loop.last }}{{ m.content }}]{% else %}{{ m.content }}</s>{% endif %}{% endfor %}`;
    assert.deepEqual(await textsOf([{ system: 'S', messages: [user, assistant, user, assistant] }], { chatTemplate }), [
      '[Scat]⟦dog</s>⟧',
      '[cat]dog</s>[Scat]⟦dog</s>⟧',
    ]);
    assert.deepEqual(await textsOf([{ messages: [assistant, user, assistant] }]), ['a:⟦dog</s>⟧u:cat</s>a:⟦dog</s>⟧']);
  });

  it('end each turn with EOS if the template has no token for that', async () => {
    const chatTemplate = templateWith('{{ m.content }}.');
    assert.deepEqual(await textsOf([{ messages: [user, assistant, user, assistant] }], { chatTemplate }), [
      'u:cat.a:⟦dog.</s>⟧',
      'u:cat.a:dog.u:cat.a:⟦dog.</s>⟧',
    ]);
  });

  it("have the same tool calls in the forms of transformers, OpenAI and ShareGPT, and in Parquet's structs", async () => {
    const expected = 'u:a</s>a:⟦weather{"city": "Oslo"}</s>⟧';
    const call = { name: 'weather', arguments: { city: 'Oslo' } };
    for (const answer of [
      { role: 'assistant', tool_calls: [{ function: call }] },
      { role: 'assistant', content: null, tool_calls: [{ function: { ...call, arguments: '{"city":"Oslo"}' } }] },
      { from: 'function_call', value: JSON.stringify(call) },
      { role: 'assistant', tool_calls: [{ name: call.name, parameters: call.arguments }] },
      { role: 'assistant', tool_calls: [{ name: call.name, args: call.arguments, id: '1' }] },
    ]) {
      const conversations = [{ from: 'human', value: 'a' }, answer, { from: 'observation', value: '3' }, assistant];
      assert.deepEqual(await textsOf([{ conversations }]), [`${expected}t:3</s>a:⟦dog</s>⟧`]);
    }
    assert.deepEqual(await shown(fixture('tool-calls.parquet')), {
      texts: [expected, 'u:a</s>a:⟦price{"ticker": "ABC"}</s>⟧'],
      unused: ['id'],
    });
  });

  it('keep every field of a tool and its result', async () => {
    const calling = { role: 'assistant', function_call: { name: 'f', arguments: '' } };
    const rowWith = (content: unknown) => ({
      tools: ['{"name":"f"}'],
      messages: [user, calling, { role: 'function', content }, assistant],
    });
    assert.deepEqual(await textsOf([rowWith('3')], { chatTemplate: `{{ tools | tojson }}${short}` }), [
      '[{"name": "f"}]u:cat</s>a:⟦f{}</s>⟧t:3</s>a:⟦dog</s>⟧',
    ]);
    await assert.rejects(textsOf([rowWith({ value: '3', unit: 'C' })]), /an object without a type; write it as/);
  });

  it('do not train what the data marks, and list the columns and keys that have no effect', async () => {
    for (const mark of [{ train: false }, { loss: false }, { weight: 0 }, { loss_weight: 0 }]) {
      const rows = [
        { messages: [user, { ...assistant, ...mark }, user, assistant] },
        { messages: [user, assistant], ...mark },
      ];
      assert.deepEqual(await shown(rows), { texts: ['u:cat</s>a:dog</s>u:cat</s>a:⟦dog</s>⟧'], unused: [] });
    }
    const messages = [
      { role: 'system', content: 'A' },
      { ...user, train: true },
      { ...assistant, score: 1 },
    ];
    const row = { id: 1, system: 'B', weight: 2, messages, tools: [{}], chat_template_kwargs: { colour: 1 } };
    assert.deepEqual((await shown([row])).unused, [
      'id',
      'system',
      'weight',
      'tools',
      'colour',
      'train of user messages',
      'score of assistant messages',
    ]);
  });

  it('list a column or a key that the template names, if the text does not depend on it', async () => {
    // As in Phi-4-mini's template, only the tools of a message are written.
    const chatTemplate = `{{ 'A' if fast is false }}${templateWith("{{ m.content }}{{ m['tools'] }}{{ f.name if f }}</s>")}`;
    const messages = [{ ...user, name: 'Ann', tools: 'a' }, assistant];
    const { unused } = await shown([{ messages, tools: [{}], chat_template_kwargs: { fast: true } }], { chatTemplate });
    assert.deepEqual(unused, ['tools', 'name of user messages']);
  });

  it('keep the numbers and the order of keys that the JSON text of tools and arguments has', async () => {
    const given = '{"b":1.0,"2":[5e-5,1E3,-0.0,9007199254740993],"items":{"__proto__":null}}';
    const expected = '{"b": 1.0, "2": [5e-05, 1000.0, -0.0, 9007199254740993], "items": {"__proto__": null}}';
    const call = (values: string) =>
      `{"role":"assistant","weight":1.0,"tool_calls":[{"name":"f","arguments":${values}}]}`;
    // A large file is tokenized by threads, which get a structured clone of each row.
    for (const [values, padding] of [
      [given, ''],
      [JSON.stringify(given), ' '.repeat(300_000)],
    ] as const) {
      const row = `{"tools":[${given}],"0":1,"messages":[${JSON.stringify(user)},${call(values)}]}${padding}`;
      const file = pathToFileURL(server.write('exact.jsonl', row));
      const texts = await textsOf(file, { chatTemplate: `{{ tools[0] | tojson if tools }}${short}` });
      assert.deepEqual(texts, [`${expected}u:cat</s>a:⟦f${expected}</s>⟧`]);
    }
    assert.deepEqual(await textsOf(fixture('tool-numbers.parquet')), ['u:a</s>a:⟦f{"count": 1, "scales": [1.0]}</s>⟧']);
  }).timeout(60_000);

  it('take a string in a prompt or an answer for text, except in a CSV file', async () => {
    const json = JSON.stringify([user, assistant]);
    const rows = [
      { prompt: 'a:', completion: 'b' },
      { prompt: 'a:', completion: json },
      { prompt: json, completion: 'b' },
    ];
    assert.deepEqual(await textsOf(rows), ['a:⟦b</s>⟧', `a:⟦${json}</s>⟧`, `${json}⟦b</s>⟧`]);
    assert.deepEqual(await textsOf([{ instruction: 'a', output: json }]), [`u:a</s>a:⟦${json}</s>⟧`]);
    assert.deepEqual(await textsOf([{ prompt: 'a:', chosen: json, rejected: 'b' }], { format: 'preference' }), [
      `a:⟦${json}</s>⟧`,
      'a:⟦b</s>⟧',
    ]);
    const encoded = { messages: json, tools: '[{"name":"f"}]', chat_template_kwargs: '{"colour":"red"}' };
    assert.deepEqual(await textsOf([encoded], { chatTemplate: `{{ colour }}{{ tools[0].name if tools }}${short}` }), [
      'redfu:cat</s>a:⟦dog</s>⟧',
    ]);
    const answer = JSON.stringify([assistant]);
    mkdirSync(server.path('mixed'));
    const csv = server.write('mixed/a.csv', `prompt,completion\na,"${answer.replaceAll('"', '""')}"`);
    server.write('mixed/b.jsonl', JSON.stringify({ prompt: 'a', completion: answer }));
    assert.deepEqual(await textsOf(new URL('.', pathToFileURL(csv))), [
      'u:a</s>a:⟦dog</s>⟧',
      `u:a</s>a:⟦${answer}</s>⟧`,
    ]);
  });

  it('end each turn as its own template does, if chats with tools have another template', async () => {
    const chatTemplate = withToolTemplate(short, templateWith('{{ m.content }}<|im_end|>'));
    const plain = { messages: [user, assistant] };
    assert.deepEqual(await textsOf([plain, { ...plain, tools: [{}] }, plain], { chatTemplate }), [
      'u:cat</s>a:⟦dog</s>⟧',
      'u:cat<|im_end|>a:⟦dog<|im_end|>⟧',
      'u:cat</s>a:⟦dog</s>⟧',
    ]);
  });

  it('find the end of a turn although the template for tools expects tools of another form', async () => {
    const toolNames = '{% for tool in tools %}{{ tool.spec.name }}{% endfor %}';
    const chatTemplate = withToolTemplate(short, toolNames + short);
    const tokenizer = tokenizers['sentence_piece']!;
    assert.deepEqual(new Set(new ChatTemplate(chatTemplate, tokenizer).endsOfTurns()), new Set([tokenizer.eosTokenId]));
    const row = { messages: [user, assistant], tools: [{ spec: { name: 'f' } }] };
    assert.deepEqual(await textsOf([row], { chatTemplate }), ['fu:cat</s>a:⟦dog</s>⟧']);
  });

  it('use a system column in every format', async () => {
    const expected = 's:S</s>u:cat</s>a:⟦dog</s>⟧';
    for (const row of [
      { messages: [user, assistant] },
      { prompt: [user], completion: 'dog' },
      { prompt: 'cat', completion: 'dog' },
    ])
      assert.deepEqual(await textsOf([{ system: 'S', ...row }]), [expected]);
    for (const row of [
      { prompt: 'cat', chosen: 'dog', rejected: 'no' },
      { instruction: 'cat', chosen: 'dog', rejected: 'no' },
      { conversations: [user], chosen: { from: 'gpt', value: 'dog' }, rejected: { from: 'gpt', value: 'no' } },
      { chosen: [user, assistant], rejected: [user, { ...assistant, content: 'no' }] },
    ])
      assert.deepEqual(await textsOf([{ system: 'S', ...row }], { format: 'preference' }), [
        expected,
        expected.replace('dog', 'no'),
      ]);
  });

  it('render like Jinja2 where the library differs', () => {
    const loop = '{% for n in [1, 2] %}{% if n == 1 %}{% set a = n %}{% endif %}{{ a }}{% endfor %}';
    assert.equal(compileJinja(`${loop}a\r\n{{ [1, 2, 3] | reject('in', [2]) | join }}`)({}), '1a\n13');
  });

  it("write values like Python's str, as Qwen3.5 does with arguments and SmolLM3 with tools", () => {
    const values = [true, null, 0.5, 'a\n', { type: ['integer', false], "it's": `"é'\\\n`, more: {} }];
    assert.equal(
      compileJinja('{% for each in values %}{{ each | string }}|{% endfor %}')({ values }),
      `True|None|0.5|a\n|{'type': ['integer', False], "it's": '"é\\'\\\\\\n', 'more': {}}|`,
    );
  });
});

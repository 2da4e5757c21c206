import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { corpusAt } from '../testing/corpus.ts';
import { DataServer } from '../testing/data-server.ts';
import { parseTokenizer } from '../tokenizer/tokenizer.ts';
import { readTokens } from './corpus.ts';
import { labelBit } from './encode.ts';

const user = { role: 'user', content: 'q' };
const answer = (content: unknown, more = {}) => ({ role: 'assistant', content, ...more });
const templateWith = (body: string, cue = '') =>
  `{% for m in messages %}<{{ m.role[0] }}>${body}</s>{% endfor %}{% if add_generation_prompt %}<a>${cue}{% endif %}`;
const plain = templateWith('{{ m.content }}');
const withField = templateWith('{% if m.reasoning_content %}({{ m.reasoning_content }}){% endif %}{{ m.content }}');

describe('how a row is read', () => {
  let server: DataServer;
  let tokenizer: Tokenizer;
  before(async () => {
    server = await DataServer.start();
    const reference = JSON.parse(readFileSync(new URL('../chat/testing/trl-reference.jsonl', import.meta.url), 'utf8'));
    const parsed = await parseTokenizer('bytes', JSON.stringify(reference.tokenizers.byte_level.tokenizer), undefined);
    tokenizer = { ...parsed, eosTokenId: parsed.tokenToId('</s>') };
  });
  after(() => server.close());

  /** Returns each sequence, with its trained text in ⟦brackets⟧. */
  async function read(rows: object[], options: Partial<Parameters<typeof corpusAt>[1]> = {}) {
    const file = server.write('a.jsonl', rows.map((row) => JSON.stringify(row)).join('\n'));
    const { corpus } = await corpusAt(file, { tokenizer, chatTemplate: withField, ...options });
    return Array.from(corpus.ends, (end, at) => {
      const pieces = Array.from(readTokens(corpus, corpus.ends[at - 1] ?? 0, end), (token) =>
        token >= labelBit ? `⟦${tokenizer.decode([token - labelBit])}⟧` : tokenizer.decode([token]),
      );
      return pieces.join('').replaceAll('⟧⟦', '').replace(/^<s>/, '');
    });
  }

  describe('with an answer that has only a closing think tag', () => {
    const rows = [{ messages: [user, answer('hm\n</think>\n\nb')] }];
    const opened = '<u>q</s><a><think>\n⟦hm\n</think>\n\nb</s>⟧';
    const thought = "{% if m.role == 'assistant' %}<think>\n{{ m.reasoning_content }}\n</think>\n\n{% endif %}";
    for (const [kind, chatTemplate, expected] of [
      ['has a field for reasoning', withField, '<u>q</s><a>⟦(hm)b</s>⟧'],
      ['always writes a thought', templateWith(`${thought}{{ m.content }}`, '<think>\n'), opened],
      ['removes thoughts', templateWith("{{ m.content.split('</think>')[-1] }}", '<think>\n'), opened],
      ['has no place for reasoning', plain, '<u>q</s><a>⟦hm\n</think>\n\nb</s>⟧'],
    ])
      it(`and a template that ${kind}`, async () => assert.deepEqual(await read(rows, { chatTemplate }), [expected]));
  });

  it('refuses reasoning if the template writes its thought channel only beside a tool call', async () => {
    const chatTemplate = templateWith(
      '{% if m.reasoning and m.tool_calls %}<|channel>{{ m.reasoning }}{% endif %}{{ m.content }}',
    );
    for (const each of [answer('b', { reasoning: 'hm' }), answer('<think>hm</think>b'), answer('hm</think>b')])
      await assert.rejects(
        read([{ messages: [user, each] }], { chatTemplate }),
        /Gemma 4.*take the model's newest revision/,
      );
    assert.deepEqual(await read([{ messages: [user, answer('b')] }], { chatTemplate }), ['<u>q</s><a>⟦b</s>⟧']);
  });

  it('takes a column for the reasoning of the only answer, unless it is a switch or is turned off', async () => {
    const row = { instruction: 'q', output: 'b' };
    for (const name of ['reasoning', 'reasoning_content', 'thinking']) {
      assert.deepEqual(await read([{ ...row, [name]: 'hm' }]), ['<u>q</s><a>⟦(hm)b</s>⟧']);
      assert.deepEqual(await read([{ ...row, [name]: 'hm' }], { columns: { [name]: false } }), ['<u>q</s><a>⟦b</s>⟧']);
    }
    const switches = ['on', 'off', true, 1, '0.5', 'False', 'N/A', ''].map((reasoning) => ({ ...row, reasoning }));
    assert.deepEqual(new Set(await read(switches)), new Set(['<u>q</s><a>⟦b</s>⟧']));
    const turnedOff = { ...row, reasoning: 'hm', chat_template_kwargs: { enable_thinking: false } };
    assert.deepEqual(await read([turnedOff]), ['<u>q</s><a>⟦b</s>⟧']);
    const chats = [[answer('b', { reasoning: 'own' })], [answer('own</think>b')], [answer('b'), user, answer('c')]];
    assert.deepEqual(await read(chats.map((rest) => ({ messages: [user, ...rest], reasoning: 'hm' }))), [
      '<u>q</s><a>⟦(own)b</s>⟧',
      '<u>q</s><a>⟦(own)b</s>⟧',
      '<u>q</s><a>⟦b</s>⟧<u>q</s><a>⟦c</s>⟧',
    ]);
    assert.deepEqual(await read([{ prompt: 'q:', completion: 'b', reasoning: 'hm' }]), [
      'q:⟦<think>\nhm\n</think>\n\nb</s>⟧',
    ]);
  });

  it('takes context for the input, unless there is one, or it is turned off or in the instruction', async () => {
    const row = { instruction: 'q', context: 'c', output: 'b' };
    const prompts = async (...request: Parameters<typeof read>) =>
      (await read(...request)).map((text) => text.slice(3, text.indexOf('</s>')));
    assert.deepEqual(await prompts([row, { ...row, input: 'i' }, { ...row, instruction: 'c q' }]), [
      'q\n\nc',
      'q\n\ni',
      'c q',
    ]);
    assert.deepEqual(await prompts([row], { columns: { context: false } }), ['q']);
    assert.deepEqual(await prompts(['', null].map((input) => ({ ...row, input }))), ['q\n\nc', 'q\n\nc']);
    assert.deepEqual(await prompts([{ ...row, hint: '' }], { columns: { input: 'hint' } }), ['q']);
    const withoutText = [{ context: [] }, { input: '', context: { id: 1 } }];
    assert.deepEqual(await prompts(withoutText.map((cells) => ({ ...row, ...cells }))), ['q', 'q']);
  });

  it('ends a string that gets the template with one end token', async () => {
    const rows = ['b', 'b</s>', 'b</s>\n', 'b</s>\n</s>'].map((completion) => ({ prompt: 'q', completion }));
    assert.deepEqual(await read(rows, { appliesTemplate: true }), Array(4).fill('<u>q</s><a>⟦b</s>⟧'));
    for (const row of [
      { system: '', prompt: 'q', completion: 'b</s>' },
      { prompt: [user], completion: 'b</s>' },
      { instruction: 'q', output: 'b</s>' },
    ])
      assert.deepEqual(await read([row]), ['<u>q</s><a>⟦b</s>⟧']);
    const pair = { prompt: 'q', chosen: 'b</s>', rejected: 'c</s>' };
    assert.deepEqual(await read([pair], { format: 'preference', appliesTemplate: true }), [
      '<u>q</s><a>⟦b</s>⟧',
      '<u>q</s><a>⟦c</s>⟧',
    ]);
  });

  it('applies a template to strings exactly once', async () => {
    const prompts = ['q', '<u>q</s><a>', 'be brief<u>q</s><a>', 'what is </s>?'];
    const expected = [
      '<u>q</s><a>⟦b</s>⟧',
      '<u>q</s><a>⟦b</s>⟧',
      'be brief<u>q</s><a>⟦b</s>⟧',
      '<u>what is </s>?</s><a>⟦b</s>⟧',
    ];
    assert.deepEqual(
      await read(
        prompts.map((prompt) => ({ prompt, completion: 'b' })),
        { appliesTemplate: true },
      ),
      expected,
    );
    assert.deepEqual(await read(prompts.map((instruction) => ({ instruction, output: 'b' }))), expected);
    const pair = { system: 's', prompt: '<u>q</s><a>', chosen: 'b</s>', rejected: 'c</s>' };
    assert.deepEqual(await read([pair], { format: 'preference' }), ['<u>q</s><a>⟦b</s>⟧', '<u>q</s><a>⟦c</s>⟧']);
  });

  it("wraps a tool's result once", async () => {
    const chatTemplate = templateWith("{{ '<r>\\n' + m.content + '\\n</r>' if m.role == 'tool' else m.content }}");
    const rows = ['1', '<r>\n1\n</r>\n'].map((content) => ({
      messages: [user, { role: 'tool', content }, answer('b')],
    }));
    assert.deepEqual(await read(rows, { chatTemplate }), Array(2).fill('<u>q</s><t><r>\n1\n</r></s><a>⟦b</s>⟧'));
  });

  it('reads strings of JSON as messages if both the prompt and the answers are such', async () => {
    const [prompt, chosen, rejected] = [user, answer('b'), answer('c')].map((message) => JSON.stringify([message]));
    assert.deepEqual(await read([{ prompt, completion: chosen }]), ['<u>q</s><a>⟦b</s>⟧']);
    assert.deepEqual(await read([{ prompt, chosen, rejected }], { format: 'preference' }), [
      '<u>q</s><a>⟦b</s>⟧',
      '<u>q</s><a>⟦c</s>⟧',
    ]);
    assert.deepEqual(await read([{ prompt: 'q\n', completion: chosen }]), [`q\n⟦${chosen}</s>⟧`]);
  });

  it('refuses a label of two values until columns says what it means', async () => {
    const rowsOf = (...labels: unknown[]) =>
      labels.map((label, at) => ({ instruction: 'q', output: 'bcd'[at], label }));
    for (const rows of [rowsOf(true, false), rowsOf(1, 0), rowsOf('1.0', '0.0')]) {
      await assert.rejects(
        read(rows),
        /set columns: \{ label: 'label' \}, and to train all rows, columns: \{ label: false \}/,
      );
      assert.deepEqual(await read(rows, { columns: { label: 'label' } }), ['<u>q</s><a>⟦b</s>⟧']);
      assert.equal((await read(rows, { columns: { label: false } })).length, 2);
    }
    assert.equal((await read(rowsOf(0, 1, 2))).length, 3);
    assert.equal((await read([0, 1].map((label) => ({ text: 'a', label })))).length, 2);
    const unpaired = (...labels: unknown[]) =>
      labels.map((label, at) => ({ prompt: [user], completion: [answer('bc'[at])], label }));
    assert.deepEqual(await read(unpaired(false, true)), ['<u>q</s><a>⟦c</s>⟧']);
    await assert.rejects(read(unpaired(0, 1)), /column label of .* has only true and false, or 1 and 0/);
  });

  it('refuses a list of bare strings as content', async () => {
    await assert.rejects(read([{ messages: [user, answer(['a', 'b'])] }]), /content of message 2 is a list of strings/);
  });

  it('lowercases a final capital sigma as transformers does', async () => {
    const vocab = { '[UNK]': 0, οδοσ: 1, οδος: 2 };
    const bert = { type: 'BertNormalizer', lowercase: true };
    for (const normalizer of [bert, { type: 'Sequence', normalizers: [{ type: 'Lowercase' }] }]) {
      const model = { type: 'WordPiece', vocab, unk_token: '[UNK]' };
      const json = {
        added_tokens: [],
        normalizer,
        pre_tokenizer: { type: 'BertPreTokenizer' },
        post_processor: null,
        decoder: null,
        model,
      };
      assert.deepEqual((await parseTokenizer('bert', JSON.stringify(json), undefined)).encode('ΟΔΟΣ οδος'), [1, 2]);
    }
  });
});

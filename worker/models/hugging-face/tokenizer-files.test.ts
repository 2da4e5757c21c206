import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { safetensorsHeader } from '../../checkpoint/format.ts';
import { ChatTemplate } from '../../data/chat/chat-template.ts';
import { readTokens } from '../../data/corpus/corpus.ts';
import { labelBit } from '../../data/corpus/encode.ts';
import { corpusAt } from '../../data/testing/corpus.ts';
import { fromPretrained } from './from-pretrained.ts';

interface Case {
  name: string;
  file: string;
  files: Record<string, object>;
  /** The size to which the vocabulary is filled. */
  filler?: number;
  ids: number[][];
  specialTokens: Record<string, string>;
}

/** Written by tokenizer_reference.py. */
const reference: { texts: string[]; tokenizers: Record<string, { model: { vocab: object } }>; cases: Case[] } =
  JSON.parse(readFileSync(new URL('./testing/fixtures/tokenizers.json', import.meta.url), 'utf8'));

describe("a pretrained model's tokenizer", function () {
  this.timeout(60_000);
  let root: string;
  let count = 0;
  before(() => {
    root = mkdtempSync(join(tmpdir(), 'hayate-tokenizers-'));
  });
  after(() => rmSync(root, { recursive: true }));

  async function open({ file, files, filler = 0 }: Pick<Case, 'file' | 'files' | 'filler'>) {
    const tokenizer = structuredClone(reference.tokenizers[file]!);
    const vocab = tokenizer.model.vocab as Record<string, number>;
    for (let id = Object.keys(vocab).length; id < filler; id++) vocab[`filler${id}`] = id;
    const config = { model_type: 'llama', vocab_size: 200_000, ...files['config'] };
    const folder = join(root, String(count++));
    mkdirSync(folder);
    for (const [name, json] of Object.entries({ ...files, config, tokenizer }))
      writeFileSync(join(folder, `${name}.json`), JSON.stringify(json));
    writeFileSync(join(folder, 'model.safetensors'), safetensorsHeader([], {}));
    return (await fromPretrained(folder)).tokenizer;
  }
  const openWith = (tokenizer_config: object) => open({ file: 'byte_level', files: { tokenizer_config } });

  for (const each of reference.cases)
    it(`has the ids and special tokens of AutoTokenizer with ${each.name}${each.filler ? ' @integration' : ''}`, async () => {
      const tokenizer = await open(each);
      assert.deepEqual(
        reference.texts.map((text) => tokenizer.encode(text)),
        each.ids,
      );
      assert.deepEqual(tokenizer.specialTokens, each.specialTokens);
    });

  it('is the same in the threads that tokenize large files @integration', async () => {
    const each = reference.cases[0]!;
    const row = { text: reference.texts[2], unused: 'a'.repeat(300_000) };
    writeFileSync(join(root, 'large.jsonl'), JSON.stringify(row));
    const { corpus } = await corpusAt(join(root, 'large.jsonl'), { tokenizer: await open(each) });
    assert.equal(typeof corpus.tokens, 'string');
    const ids = Array.from(readTokens(corpus, 0, each.ids[2]!.length), (token) => token % labelBit);
    assert.deepEqual(ids, each.ids[2]);
  });

  it('refuses the settings that would give other ids than in transformers', async () => {
    await assert.rejects(openWith({ split_special_tokens: true }), /split_special_tokens is not supported/);
    const tokenizer = await openWith({ added_tokens_decoder: { 311: { content: '<x>', single_word: true } } });
    assert.ok(tokenizer.encode('a <x>.').includes(311));
    assert.throws(() => tokenizer.encode('é<x>'), /part of a word; turn off its single_word/);
  });

  it('renders chats that have tools with the template tool_use', async () => {
    const chat_template = [
      { name: 'default', template: '\n  {% if true %}plain{% endif %} \n' },
      { name: 'tool_use', template: '  {% if true %}{{ tools | length }}{% endif %}\n ' },
    ];
    const tokenizer = await openWith({ chat_template });
    const template = new ChatTemplate(tokenizer.chatTemplate!, tokenizer);
    assert.deepEqual([template.render([]), template.render([], { tools: [{}] })], ['\nplain ', '1 ']);
  });
});

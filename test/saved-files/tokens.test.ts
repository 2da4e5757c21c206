import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { fromPretrained, textDataset } from 'hayate';
import { encodingVersion } from '../../worker/data/corpus/corpus.ts';

/** The digest of each `encodingVersion`. It describes what checkpoints were trained on, so never edit an entry. */
const digests: Record<number, string> = {
  10: '7e9ba7d7ccf5c4bac00c406a8d00b830b6654a39e25f6fb5ec533bbe2bbe694a',
};

const user = (content: string) => ({ role: 'user', content });
const assistant = (content: string) => ({ role: 'assistant', content });
const chats = [
  [user('the cat sat'), assistant('on the mat')],
  [{ role: 'system', content: 'be kind' }, user('a dog?'), assistant('no, a cat')],
  [user('one'), assistant('two'), user('three'), assistant(' four and five\n')],
];

describe('The tokens of ordinary chats', () => {
  let directory: string;
  before(() => (directory = mkdtempSync(path.join(tmpdir(), 'hayate-tokens-'))));
  after(() => rmSync(directory, { recursive: true }));
  const write = (name: string, text: string) => {
    writeFileSync(path.join(directory, name), text);
    return path.join(directory, name);
  };

  it('change only together with encodingVersion', async () => {
    const referenceFile = new URL('../../worker/data/chat/testing/trl-reference.jsonl', import.meta.url);
    const { templates, tokenizers } = JSON.parse(readFileSync(referenceFile, 'utf8'));
    const data = write('chats.jsonl', chats.map((messages) => JSON.stringify({ messages })).join('\n'));
    const hash = createHash('sha256');
    for (const name of ['byte_level', 'sentence_piece']) {
      mkdirSync(path.join(directory, name));
      write(`${name}/config.json`, JSON.stringify({ model_type: 'llama' }));
      write(`${name}/model.safetensors`, `\x02${'\0'.repeat(7)}{}`);
      write(`${name}/tokenizer_config.json`, JSON.stringify(tokenizers[name].config));
      write(`${name}/tokenizer.json`, JSON.stringify(tokenizers[name].tokenizer));
      const { tokenizer } = await fromPretrained(path.join(directory, name));
      for (const template of ['chatml', 'reasoning', 'plain']) {
        const options = { tokenizer, chatTemplate: templates[template], sequenceLength: 128, packing: false as const };
        const { numSamples, getItem } = await textDataset(data, options);
        assert.ok(numSamples >= chats.length);
        for (let index = 0; index < numSamples; index++) {
          const { x, y } = await getItem(index);
          hash.update(JSON.stringify([x, y]));
        }
      }
    }
    const advice = 'if the tokens have changed on purpose, raise encodingVersion and add its digest';
    assert.equal(hash.digest('hex'), digests[encodingVersion], advice);
  });
});

import assert from 'node:assert/strict';
import { licenseIn } from './license.ts';

describe("A model card's license", () => {
  const card = (metadata: string) => `---\n${metadata}\n---\n\nlicense: of-the-text\n`;

  it('is read in each way that YAML can write it', () => {
    for (const value of [' apache-2.0', ' "apache-2.0"', ' [apache-2.0, mit]', '\n- apache-2.0', ' apache-2.0\r'])
      assert.deepEqual(licenseIn(card(`license:${value}\ntags: []`)), { id: 'apache-2.0' }, value);
    assert.deepEqual(licenseIn(card('license_name: qwen\nlicense: other')), { id: 'other', name: 'qwen' });
  });

  it('is never guessed from another key or from the text', () => {
    for (const text of [card('license:\ntags: []'), card('license: null'), card('tags: []'), 'license: mit\n'])
      assert.equal(licenseIn(text), undefined, text);
  });
});

import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { joinTexts, separateTexts, templatesOf, truncateTexts } from './special-tokens.ts';

const vocabulary = new Map([
  ['<s>', 100],
  ['</s>', 102],
]);
const named = { cls: ['<s>', 100], sep: ['</s>', 102] };
const bert = templatesOf({ type: 'BertProcessing', ...named }, vocabulary);
const roberta = templatesOf({ type: 'RobertaProcessing', ...named }, vocabulary);
const text = (id: string, type_id: number) => ({ Sequence: { id, type_id } });
const end = (type_id: number) => ({ SpecialToken: { id: '</s>', type_id } });
const template = {
  type: 'TemplateProcessing',
  single: [text('A', 0), end(0)],
  pair: [text('A', 0), end(0), text('B', 1), end(1)],
};
const suffixed = templatesOf({ type: 'Sequence', processors: [{ type: 'ByteLevel' }, template] }, vocabulary);
const plain = templatesOf(null, vocabulary);

describe('the special tokens around texts', () => {
  it('have the ids and token types of the tokenizers library', () => {
    const joined = [bert, roberta, suffixed, plain].map((templates) => {
      const { ids, types } = joinTexts(templates, [[1], [2]]);
      return `${ids.join(' ')}: ${types.join('')}`;
    });
    assert.deepEqual(joined, ['100 1 102 2 102: 00011', '100 1 102 102 2 102: 000000', '1 102 2 102: 0011', '1 2: 01']);
  });

  it('can be removed again', () => {
    const texts = fc.array(fc.array(fc.nat(102), { maxLength: 4 }), { minLength: 1, maxLength: 2 });
    const property = fc.property(fc.constantFrom(bert, roberta, suffixed, plain), texts, (templates, given) => {
      const { ids, firstEnd } = joinTexts(templates, given);
      assert.deepEqual(separateTexts(templates, ids, given.length === 2 ? firstEnd : undefined), given);
    });
    fc.assert(property, { seed: 1 });
  });

  it('leave room for the texts as longest_first does', () => {
    // The lengths of two texts before and after the tokenizers library cuts them to seven tokens.
    const cases = [
      [3, 4, 3, 4],
      [2, 9, 2, 5],
      [9, 2, 5, 2],
      [8, 8, 3, 4],
      [9, 8, 4, 3],
      [4, 9, 3, 4],
      [9, 0, 7, 0],
    ];
    const range = (length: number) => [...Array(length).keys()];
    for (const [a, b, ...expected] of cases)
      assert.deepEqual(truncateTexts(bert, [range(a!), range(b!)], 10, false), expected.map(range));
    assert.deepEqual(truncateTexts(bert, [range(5)], 4, true), [[3, 4]]);
  });
});

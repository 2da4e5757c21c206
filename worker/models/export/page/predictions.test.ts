import assert from 'node:assert/strict';
import { completionsHtml, confusionMatrixHtml } from './predictions.ts';

const rowsOf = (html: string) =>
  html.match(/<tr>.*?<\/tr>/g)?.map((row) => [...row.matchAll(/>([^<]*)<\/t[hd]>/g)].map(([, text]) => text).join('|'));

describe('predictions in the training report', () => {
  it('show completions below their prompt, and escape them', () => {
    const at = (step: number, completion: string) => ({ step, samples: [{ prompt: 'p', completion }] });
    const html = completionsHtml({ completions: [at(0, 'old'), at(4, 'middle'), at(9, 'new')] });
    assert.deepEqual(rowsOf(html), ['p', 'Before training|old', 'After step 4|middle', 'After step 9|new']);
    assert.doesNotMatch(completionsHtml({ completions: [at(0, '<script>')] }), /<script>/);
  });

  it('label the confusion matrix, including pooled classes', () => {
    const html = confusionMatrixHtml(
      {
        confusionMatrix: [
          [3, 1],
          [0, 4],
        ],
      },
      ['cat', 'dog', 'eel'],
    );
    assert.deepEqual(rowsOf(html), ['|cat|all others', 'cat|3|1', 'all others|0|4']);
  });
});

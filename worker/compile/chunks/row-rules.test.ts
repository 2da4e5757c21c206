import assert from 'node:assert/strict';
import { chunkShapeOf, rowRuleOf } from './row-rules.ts';

const rows = 6;

/** Names the rule of a call whose inputs and output have the given shapes. */
function ruleOf(kernel: string, inputs: Record<string, number[]>, output: number[], attrs = {}): string {
  const shapes = [...Object.values(inputs), output];
  const ids = Object.fromEntries(Object.keys(inputs).map((name, id) => [name, id]));
  const rule = rowRuleOf({ kernel, inputs: ids, attrs, outputs: [shapes.length - 1] }, (id) => shapes[id]!, rows);
  if (rule === undefined) return 'none';
  return rule.sums ? 'sum' : ['rows', ...rule.whole.filter((name) => name in inputs)].join(' ');
}

describe('the rules for chunks of rows', () => {
  it('keep the rank of a tensor, and give a row all its entries', () => {
    assert.deepEqual(chunkShapeOf([2, 3, 4, 5], rows, 4), [1, 4, 4, 5]);
    assert.deepEqual(chunkShapeOf([12, 5], rows, 4), [8, 5]);
  });

  it('read weights whole, and add up their gradients', () => {
    assert.equal(ruleOf('BatchMatMul', { a: [2, 3, 6], b: [1, 6, 6] }, [2, 3, 6]), 'rows b');
    assert.equal(ruleOf('Multiply', { a: [6, 6], b: [6] }, [6, 6]), 'rows b');
    assert.equal(ruleOf('BatchMatMul', { a: [6, 4], b: [6, 5] }, [4, 5], { transposeA: true }), 'sum');
    assert.equal(ruleOf('Sum', { x: [2, 3, 4] }, [4], { axis: [0, 1] }), 'sum');
  });

  it('refuse what mixes rows, even if the shapes do not show it', () => {
    const square = [6, 6];
    assert.equal(ruleOf('Mean', { x: square }, [6], { axis: -1 }), 'rows');
    assert.equal(ruleOf('Mean', { x: square }, [6], { axis: 0 }), 'none');
    assert.equal(ruleOf('Max', { x: square }, [6], { reductionIndices: [0] }), 'none');
    assert.equal(ruleOf('Sum', { x: [2, 3, 4] }, [2, 4], { axis: 1 }), 'none');
    assert.equal(ruleOf('Transpose', { x: square }, square, { perm: [1, 0] }), 'none');
    assert.equal(ruleOf('Softmax', { logits: [2, 3] }, [2, 3]), 'none');
    assert.equal(ruleOf('Cumsum', { x: square }, square, { axis: 0 }), 'none');
    assert.equal(
      ruleOf('PadV2', { x: square }, square, {
        paddings: [
          [1, -1],
          [0, 0],
        ],
      }),
      'none',
    );
    assert.equal(ruleOf('BatchMatMul', { a: [2, 3, 4], b: [2, 4, 3] }, [2, 3, 3]), 'none');
    assert.equal(ruleOf('Multiply', { a: [2, 3, 4], b: [3, 4] }, [2, 3, 4]), 'none');
  });
});

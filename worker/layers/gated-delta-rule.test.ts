import assert from 'node:assert/strict';
import { type Tensor, tf } from '../engine/tf.ts';

import { GatedDeltaRule } from './gated-delta-rule.ts';

const sigmoid = (x: number) => 1 / (1 + Math.exp(-x));
const dot = (a: number[], b: number[]) => a.reduce((sum, value, at) => sum + value * b[at]!, 0);
const unit = (x: number[]) => x.map((value) => value / Math.sqrt(dot(x, x) + 1e-6));

/** One head with two features and one value, token by token. The convolution adds half of the previous token. */
function recurrence(qkv: number[][], b: number, a: number, positions: number[]): number[] {
  let state = [0, 0];
  return qkv.map((token, at) => {
    const isFirst = positions[at] === 0;
    const x = token.map((value, i) => value + (isFirst ? 0 : qkv[at - 1]![i]! / 2)).map((y) => y * sigmoid(y));
    const [q, k] = [unit(x.slice(0, 2)), unit(x.slice(2, 4))];
    state = state.map((value) => (isFirst ? 0 : value / (1 + Math.exp(a))));
    const written = sigmoid(b) * (x[4]! - dot(state, k));
    state = state.map((value, i) => value + written * k[i]!);
    return dot(state, q) / Math.SQRT2;
  });
}

describe('the gated delta rule in chunks', () => {
  before(() => tf.setBackend('cpu'));
  const varied = (at: number) => [1, 2, 3, 4, 5].map((feature) => 2 * Math.sin(at * feature + feature));
  const repeated = (at: number) => [1, 2, 2, 1, 1 + (at % 3)];

  for (const [what, length, starts, tokenAt, b, a] of [
    ['one token', 1, [0], varied, 0, 0],
    ['a state that outlasts six chunks', 330, [0], varied, -5, -6],
    ['documents that start at, before and after the border of a chunk', 300, [0, 1, 63, 128, 193], varied, -3, -5],
    ['a repeated key that overwrites the state', 128, [0], repeated, 9, -9],
    ['a decay whose inverse overflows', 70, [0], varied, 0, 10],
  ] as const)
    it(`equals the recurrence for ${what}`, () => {
      const qkv = Array.from({ length }, (_, at) => tokenAt(at));
      const positions = qkv.map((_, at) => at - starts.findLast((start) => start <= at)!);
      const actual = tf.tidy(() => {
        const layer = new GatedDeltaRule({ numKeyHeads: 1, keyHeadDim: 2, kernelSize: 2 });
        const inputs = [tf.tensor([qkv]), ...[b, a].map((value) => tf.tensor([qkv.map(() => [value])]))];
        if (starts.length > 1) inputs.push(tf.tensor([positions], undefined, 'int32'));
        layer.build(inputs.map(({ shape }) => shape));
        layer.setWeights([tf.tile(tf.tensor([[[0.5]], [[1]]]), [1, 1, 5]), tf.zeros([1]), tf.zeros([1])]);
        return [...(layer.apply(inputs) as Tensor).dataSync()];
      });
      const expected = recurrence(qkv, b, a, positions);
      const error = Math.max(...expected.map((value, at) => Math.abs(value - actual[at]!)));
      assert.ok(error < 1e-4 * Math.max(...expected.map(Math.abs)), String(error));
    });
});

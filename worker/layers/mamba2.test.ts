import assert from 'node:assert/strict';
import { type Tensor, tf } from '../engine/tf.ts';

import { Mamba2 } from './mamba2.ts';

const silu = (x: number) => x / (1 + Math.exp(-x));
const skip = 0.25;

/**
 * One head with one feature and a state of two, token by token. A token is z, x, B, C and dt, and the convolution adds
 * half of the previous token.
 */
function recurrence(tokens: number[][], logRate: number, positions: number[]): number[] {
  let state = [0, 0];
  return tokens.map((token, at) => {
    const isFirst = positions[at] === 0;
    const mixed = token.map((value, i) => silu(value + (isFirst ? 0 : tokens[at - 1]![i]! / 2)));
    const step = Math.log1p(Math.exp(token[6]!));
    const decay = isFirst ? 0 : Math.exp(-Math.exp(logRate) * step);
    state = state.map((value, i) => decay * value + step * mixed[1]! * mixed[2 + i]!);
    return (state[0]! * mixed[4]! + state[1]! * mixed[5]! + skip * mixed[1]!) * silu(token[0]!);
  });
}

describe('Mamba-2 in chunks', () => {
  before(() => tf.setBackend('cpu'));
  const tokenAt = (at: number) => [1, 2, 3, 4, 5, 6, 7].map((feature) => 2 * Math.sin(at * feature + feature));

  for (const [what, length, starts, logRate] of [
    ['one token', 1, [0], 0],
    ['a state that outlasts six chunks', 330, [0], -6],
    ['documents that start at, before and after the border of a chunk', 300, [0, 1, 63, 128, 193], -5],
    ['a decay whose inverse overflows', 70, [0], 3],
  ] as const)
    it(`equals the recurrence for ${what}`, () => {
      const tokens = Array.from({ length }, (_, at) => tokenAt(at));
      const positions = tokens.map((_, at) => at - starts.findLast((start) => start <= at)!);
      const actual = tf.tidy(() => {
        const layer = new Mamba2({ numHeads: 1, headDim: 1, stateSize: 2, kernelSize: 2, useBias: false });
        const inputs = [tf.tensor([tokens])];
        if (starts.length > 1) inputs.push(tf.tensor([positions], undefined, 'int32'));
        layer.build(inputs.map(({ shape }) => shape));
        const kernel = tf.tile(tf.tensor([[[0.5]], [[1]]]), [1, 1, 5]);
        layer.setWeights([kernel, ...[logRate, 0, skip].map((value) => tf.tensor([value]))]);
        return [...(layer.apply(inputs) as Tensor).dataSync()];
      });
      const expected = recurrence(tokens, logRate, positions);
      const error = Math.max(...expected.map((value, at) => Math.abs(value - actual[at]!)));
      assert.ok(error < 1e-4 * Math.max(...expected.map(Math.abs)), String(error));
    });
});

import assert from 'node:assert/strict';
import { withVotes } from '../../communication/schedule/sharding.ts';
import { Evaluator, type EvaluatorOptions } from './evaluate.ts';

/** An evaluator with sharded weights, whose votes are summed with those that `peerVote` returns. */
function withPeer(peerVote: () => readonly number[]) {
  const buckets = withVotes([{ id: 0, layer: 1, elements: 16, parts: [], phase: 'all-gather' }]);
  const votes: number[][] = [];
  const reducer = {
    submitValues(bucket: number, counts: Float32Array) {
      assert.equal(counts.length, buckets[bucket]!.elements);
      votes.push([...counts]);
    },
    awaitValues: () => Float32Array.from(peerVote(), (vote, at) => vote + votes.at(-1)![at]!),
  };
  const options = { training: { gathers: {}, buckets }, evaluation: { batchSize: 4 }, context: { reducer } };
  return { evaluator: new Evaluator(options as unknown as EvaluatorOptions), votes };
}

describe('Evaluator with sharded weights', () => {
  it('keeps voting while it compiles, so that the other ranks do not time out', async () => {
    const compiled = Promise.withResolvers<string>();
    const { evaluator, votes } = withPeer(() => {
      if (votes.length === 2) compiled.resolve('plan');
      return [1, 0, 0];
    });
    assert.equal(await evaluator.whileDelayed(compiled.promise), 'plan');
    assert.deepEqual(votes.flat(), [0, 0, 1, 0, 0, 1]);
  });

  it('runs no batch until the other ranks have compiled', () => {
    const { evaluator, votes } = withPeer(() => (votes.length < 3 ? [0, 0, 1] : [1, 0, 0]));
    assert.ok(evaluator.joinBatch(() => false));
    assert.equal(votes.length, 3);
  });
});

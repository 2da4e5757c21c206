import assert from 'node:assert/strict';
import type { PollAnswer } from '../failure/poll-answers.ts';
import { runningCluster } from '../testing/simulated-cluster.ts';

/** The failure of a job with a worker on each of `nodes`. A number is the rank that the worker has lost. */
function failureAfter(nodes: string, answers: readonly (number | 'silent')[]) {
  const cluster = runningCluster({ workers: { replicas: nodes.length } });
  const pollAnswers = answers.map((answer, index): PollAnswer => {
    const pod = `vgg-w${index}-a1`;
    cluster.pod(pod).spec.nodeName = nodes[index]!;
    return answer === 'silent' ? { pod, isSilent: true } : { pod, lostPeer: { rank: answer, message: 'silent' } };
  });
  cluster.testify(...pollAnswers);
  cluster.reconcile();
  cluster.nowMs += 10_000;
  cluster.reconcile();
  const { pod, node } = cluster.status.failures![0]!;
  return [pod, node];
}

describe('the blame for a broken connection', () => {
  it('goes to a rank 0 that has lost all its peers, and not to the peer that it names', () => {
    assert.deepEqual(failureAfter('abc', [2, 0, 0]), ['vgg-w0-a1', 'a']);
    assert.deepEqual(failureAfter('abc', [2, 2, 0]), ['vgg-w2-a1', 'c']);
  });

  it('counts the workers of one node as one witness', () => {
    assert.deepEqual(failureAfter('aaabc', [3, 3, 3, 0, 0]), ['vgg-w0-a1', 'a']);
  });

  it('goes to no node if two workers accuse each other, unless the operator cannot reach one either', () => {
    assert.deepEqual(failureAfter('ab', [1, 0]), ['vgg-w1-a1', undefined]);
    assert.deepEqual(failureAfter('ab', ['silent', 0]), ['vgg-w0-a1', 'a']);
  });
});

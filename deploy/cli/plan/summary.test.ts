import assert from 'node:assert/strict';
import type { EstimatedAlternative, Forecast, Prediction } from '@hayate/worker/inspect/prediction.ts';
import { adviceLines, minimumSizeText, summaryLines } from './summary.ts';

const gib = 2 ** 30;
const prediction = {
  name: 'chat',
  workers: 4,
  ranks: 32,
  globalBatchSize: 64,
  steps: 600,
  settings: { device: 'gpu', precision: 'bfloat16' },
  gpu: { name: 'h100', memoryBytes: 79 * gib, isAssumed: true },
  peakBytes: 60 * gib,
  memoryPlan: { budgetBytes: 71 * gib, techniques: 'Optimizer sharding', slowdown: 1, recycles: true },
  hostBytes: 10 * gib,
} as Prediction;
const forecast: Forecast = {
  computeSeconds: 2,
  exposedSeconds: 10,
  limit: 'network',
  bitsPerSecond: 25e9,
  isBandwidthAssumed: true,
  strategy: 'Optimizer sharding',
  budgetBytes: 71 * gib,
  podMemoryBytes: 128 * gib,
};

describe('summaryLines', () => {
  it('gives the offloaded size, and tells the wait for uploads from that for other ranks', () => {
    const memoryPlan = { ...prediction.memoryPlan!, offloadedBytes: 41 * gib };
    const text = summaryLines({ ...prediction, memoryPlan }, { ...forecast, uploadWaitSeconds: 7 }).join('\n');
    assert.match(text, /about 12.0 s, of which 3.00 s exposed communication and 7.00 s waiting for uploads/);
    assert.match(text, /; 41.0 GiB per rank offloaded to the host/);
  });

  it('leads with whether the job fits, its times and its limit, and names what is assumed', () => {
    assert.deepEqual(summaryLines(prediction, forecast), [
      'chat fits on 4 workers with 8 × H100 (assumed; name yours with --gpu), in 60.0 GiB of 71.0 GiB per rank',
      '  step      about 12.0 s, of which 10.0 s exposed communication',
      '  job       about 2 h 0 min and 64 GPU hours for 600 steps, plus startup, validation and checkpoints',
      '  limit     the network, at 25 Gbit/s per node (assumed; set communication.bandwidth)',
      '  memory    60.0 GiB predicted peak per rank, budget 71.0 GiB; Optimizer sharding',
    ]);
  });

  it('ends with what the two techniques give the job', () => {
    const schedule = {
      order: 'Priority',
      computeSeconds: 2,
      prioritySeconds: 12,
      withoutOverlapSeconds: 14.5,
    } as const;
    const recycling = { withRecyclingBytes: 60 * gib, withoutRecyclingBytes: 90 * gib };
    assert.deepEqual(summaryLines({ ...prediction, recycling }, { ...forecast, schedule }).slice(-2), [
      '  overlap   predicted: 20 % of 12.5 s of communication is hidden in both passes, with the weights sent in the order of use, so a step takes 12.0 s instead of 14.5 s without overlap',
      '  memory    60.0 GiB predicted peak per rank, budget 71.0 GiB; Optimizer sharding; recycling saves 33 % of a predicted 90.0 GiB',
    ]);
  });

  it('says why it assumes a GPU', () => {
    const gpu = { name: 'l4', memoryBytes: 22 * gib, isAssumed: true, assumption: 'the smallest of L4, B200' };
    assert.equal(summaryLines({ ...prediction, gpu }, forecast)[1], '  assumed   the smallest of L4, B200');
  });

  it('leads with host memory if a pod has too little', () => {
    const [verdict] = summaryLines(prediction, { ...forecast, podMemoryBytes: 64 * gib });
    assert.match(verdict!, /^chat needs 80Gi of host memory per pod, but has 64Gi; otherwise it fits/);
  });
});

describe('adviceLines', () => {
  const linesOf = (...alternatives: Partial<EstimatedAlternative>[]) =>
    adviceLines({ ...prediction, forecast, alternatives: alternatives as EstimatedAlternative[] });
  const faster = { change: {}, globalBatchSize: 64, stepSeconds: 8, podHostBytes: 80 * gib };

  it('gives the gain in samples per second, the host memory that a pod lacks, and what changes the result', () => {
    const onePod = { ...faster, name: '1 worker', podHostBytes: 200 * gib };
    const doubled = { ...faster, name: 'training.globalBatchSize: 128', globalBatchSize: 128, changesResult: true };
    assert.deepEqual(linesOf(onePod, doubled), [
      '  advice    1 worker would be faster (1.5×): about 8.00 s per step. A pod then needs 200Gi of host memory.',
      '            training.globalBatchSize: 128 would be faster (3.0× per sample): about 8.00 s per step. It changes the result.',
    ]);
  });

  it('says if it has found nothing, but not if it has not searched', () => {
    assert.match(linesOf().join(), /none of the changes/);
    assert.deepEqual(adviceLines({ ...prediction, forecast }), []);
  });
});

describe('minimumSizeText', () => {
  it('says how an elastic job fits at its minimum, or why it does not', () => {
    const text = minimumSizeText({ ...prediction, workers: 2, ranks: 16, forecast });
    assert.match(
      text,
      /^chat fits on 2 workers with 8 × H100.* a step then takes about 12\.0 s, and the job about 2 h 0 min and 32 GPU hours for 600 steps$/,
    );
    assert.equal(minimumSizeText('no plan fits'), 'the job cannot run at workers.minReplicas: no plan fits');
  });
});

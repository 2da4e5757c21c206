import assert from 'node:assert/strict';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import type { Prediction } from '@hayate/worker/inspect/prediction.ts';
import { compareSizes, type SizeOptions, sizeLines } from './sizes.ts';

const job = {
  apiVersion: 'hayate.dev/v1alpha1',
  kind: 'TrainingJob',
  metadata: { name: 'net' },
  spec: {
    workers: { replicas: 2, minReplicas: 2 },
    training: { program: { builtin: 'mnist' }, globalBatchSize: 16, steps: 3600 },
  },
} as unknown as TrainingJob;

/** A sample takes a second, and each further rank adds a second of exposed communication. */
function predictionOf({ spec: { workers, training } }: TrainingJob): Prediction {
  const ranks = workers.replicas * (workers.processesPerWorker ?? 1);
  const { globalBatchSize, steps } = training;
  const forecast = { computeSeconds: globalBatchSize / ranks, exposedSeconds: ranks - 1 };
  const rest = { sharding: 'None', settings: { device: 'gpu' }, hostBytes: 0 };
  return { ranks, workers: workers.replicas, globalBatchSize, steps, forecast, ...rest } as Prediction;
}

const own = predictionOf(job);

async function tableOf(options: SizeOptions): Promise<string[]> {
  const predict = async (resized: TrainingJob, ranks: number) => (ranks === 1 ? 'no plan fits' : predictionOf(resized));
  return sizeLines(own, await compareSizes(job, own, options, predict)).map((line) =>
    line.trim().replaceAll(/ {2,}/g, '|'),
  );
}

describe('the comparison of sizes', () => {
  it('keeps the batch, marks the fastest and the cheapest size, and says why a size cannot run', async () => {
    const lines = await tableOf({ worldSizes: [1, 2, 4, 16, 32] });
    assert.deepEqual(lines.slice(0, -1), [
      'Predicted for 57,600 samples; compute times are estimated:',
      'workers|batch|step|exposed|samples/s|job|GPU hours|sharding',
      '1|cannot run: no plan fits',
      '2|16|9.00 s|1.00 s|1.8|9 h 0 min|18|None|cheapest',
      '4|16|7.00 s|3.00 s|2.3|7 h 0 min|28|None|fastest',
      '16|16|16.0 s|15.0 s|1|16 h 0 min|256|None',
    ]);
    assert.match(lines.at(-1)!, /^32\|cannot run: .*globalBatchSize/);
  });

  it('lets the batch grow on request, and then needs fewer steps', async () => {
    const lines = await tableOf({ worldSizes: [4], scalesBatch: true });
    assert.equal(lines[2], '4|32|11.0 s|3.00 s|2.9|5 h 30 min|22|None|fastest, cheapest');
  });

  it('fills whole nodes', async () => {
    const lines = await tableOf({ worldSizes: [4, 6], ranksPerNode: 4 });
    assert.match(
      lines.slice(1).join('\n'),
      /^ranks\|.*\n4\|16\|.*\n6\|cannot run: that does not fill nodes of 4 ranks$/,
    );
  });
});

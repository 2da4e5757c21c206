import assert from 'node:assert/strict';
import { engineEnvOf } from './engine-env.ts';
import { complete, outputs } from './outcomes.ts';
import { WorkerRig } from './worker-group.ts';

const env = { ...engineEnvOf(process.env), HAYATE_ENGINE: 'xla' };

describe('workers with a sharded optimizer @native', function () {
  this.timeout(180_000);
  const rigs: WorkerRig[] = [];
  after(() => Promise.all(rigs.map((rig) => rig.close())));

  it('end with the weights of unsharded workers, with two ranks per worker and then at another world size', async () => {
    const digests = [];
    for (const shardOptimizer of [true, false]) {
      const rig = new WorkerRig();
      rigs.push(rig);
      const job = { shardOptimizer, globalBatchSize: 8, env };
      await complete(rig, { ...job, worldSize: 4, processesPerWorker: 2, steps: 6 });
      const { digest, workers } = await complete(rig, { ...job, worldSize: 2, steps: 12, attempt: 2 });
      assert.match(outputs(workers), /from step 6 /);
      assert.equal(outputs(workers).includes('sharded over 2 ranks'), shardOptimizer);
      digests.push(digest);
    }
    assert.equal(digests[0], digests[1]);
  });
});

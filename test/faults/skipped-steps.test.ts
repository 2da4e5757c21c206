import assert from 'node:assert/strict';
import { homedir } from 'node:os';
import path from 'node:path';
import { complete, exitsOf, outputs } from '../e2e/outcomes.ts';
import { type WorkerGroupOptions, WorkerRig } from '../e2e/worker-group.ts';
import { program } from './jobs.ts';

const { XDG_CACHE_HOME = path.join(homedir(), '.cache') } = process.env;

describe('training.maxSkippedSteps', function () {
  this.timeout(300_000);
  let rig: WorkerRig;
  beforeEach(() => {
    rig = new WorkerRig();
  });
  afterEach(() => rig.close());

  for (const [tag, fault, options] of [
    ['@long', 'nan', { algorithm: 'TwoShot', env: { HAYATE_ENGINE: 'wasm' } }],
    ['@native @slow', 'infiniteLoss', { env: { XDG_CACHE_HOME, HAYATE_ENGINE: 'xla' } }],
  ] satisfies [string, string, WorkerGroupOptions][]) {
    it(`skips a step on all ranks if one has a non-finite micro-batch, and resumes exactly: ${fault} ${tag}`, async () => {
      const common = { ...options, program, worldSize: 2, globalBatchSize: 16, microBatchSize: 4, everySteps: 1 };
      // With this width, buckets contain padding.
      const parameters = { width: 10, at: 2 };
      const expected = await complete(rig, {
        ...common,
        jobUid: 'clean',
        steps: 5,
        parameters: { ...parameters, omitted: 1 },
      });

      const faulty = { ...common, maxSkippedSteps: 1, parameters: { ...parameters, fault } };
      const { workers } = await complete(rig, { ...faulty, steps: 4 });
      assert.match(workers[1]!.output, /skipped step 3 \(1 of at most 1\): the loss or a gradient of rank 1/);
      const resumed = await complete(rig, { ...faulty, steps: 6, attempt: 2 });
      assert.match(outputs(resumed.workers), /from step 4 to 6/);
      assert.equal(resumed.digest, expected.digest);
    });
  }

  it('lets a job resume past the batch that failed an earlier job, and counts it in a metric @e2e', async () => {
    const job = { program, worldSize: 1, steps: 1_000_000, everySteps: 2 };
    const parameters = { fault: 'nan', at: 4, batchMs: 10 };
    await complete(rig, { ...job, parameters, steps: 2 });
    const [[code] = []] = await exitsOf(rig.start({ ...job, parameters, attempt: 2 }));
    assert.equal(code, 14);
    const again = { jobUid: 'uid-2', jobName: 'again', checkpoint: { resumeFrom: 'job' }, maxSkippedSteps: 1 };
    const [worker] = rig.start({ ...job, ...again, parameters });
    await worker!.waitForOutput(/wrote .*step-\d\d/);
    assert.match((await worker!.get('/metrics')).text, /^hayate_skipped_steps_total\{.*\} 1$/m);
  });
});

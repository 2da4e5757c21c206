import assert from 'node:assert/strict';
import path from 'node:path';
import { type WorkerProcess, WorkerRig } from './worker-group.ts';

const program = { module: path.resolve(import.meta.dirname, 'programs/padded.ts') };
const job = { program, worldSize: 2, globalBatchSize: 4, microBatchSize: 1, steps: 150, everySteps: 10 };

async function assertExit(workers: readonly WorkerProcess[], expected: readonly number[]): Promise<void> {
  const codes = await Promise.all(workers.map(async ({ ended }) => (await ended).code));
  assert.deepEqual(codes, expected, workers.map(({ output }) => output).join('\n'));
}

describe('a masked loss on two workers @long', function () {
  this.timeout(240_000);
  let rig: WorkerRig;
  before(() => {
    rig = new WorkerRig();
  });
  after(() => rig.close());

  it('stops on SIGTERM with counts in flight, and resumes to the weights of an uninterrupted run', async () => {
    // A fixed algorithm moves the counts from the compute thread to a channel.
    await assertExit(rig.start({ ...job, jobUid: 'uninterrupted', algorithm: 'TwoShot' }), [0, 0]);
    const expected = rig.reports(2).map(({ weightsDigest }) => weightsDigest);
    rig.clearReports();

    const stopped = rig.start(job);
    await stopped[0]!.waitForOutput(/wrote .*step-/);
    stopped[1]!.signal('SIGTERM');
    await assertExit(stopped, [10, 143]);
    await assertExit(rig.start({ ...job, attempt: 2 }), [0, 0]);
    assert.deepEqual(
      rig.reports(2).map(({ weightsDigest }) => weightsDigest),
      expected,
    );
  });
});

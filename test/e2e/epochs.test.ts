import assert from 'node:assert/strict';
import path from 'node:path';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { small, type WorkerGroupOptions, WorkerRig } from './worker-group.ts';

const program = { module: path.resolve(import.meta.dirname, 'programs/scheduled.ts') };

describe('training.epochs @e2e', function () {
  this.timeout(300_000);
  let rig: WorkerRig;
  beforeEach(() => {
    rig = new WorkerRig();
  });
  afterEach(async () => await rig.close());

  async function run(setting: WorkerGroupOptions, exitCode = 0): Promise<string> {
    const workers = rig.start({ program, worldSize: 2, globalBatchSize: 8, ...setting });
    for (const worker of workers) assert.equal((await worker.ended).code, exitCode, worker.output);
    return workers[0]?.output ?? '';
  }

  it('trains to the same weights as the equivalent steps, and resumes with more epochs @slow', async () => {
    await run({ steps: 19, jobUid: 'uid-2' });
    const expected = rig.reports(2).map(({ weightsDigest }) => weightsDigest);
    assert.match(await run({ epochs: 3 }), /from step 0 to 19/);
    assert.deepEqual(
      rig.reports(2).map(({ weightsDigest }) => weightsDigest),
      expected,
    );
    assert.match(await run({ epochs: 4, attempt: 2 }), /from step 19 to 25/);
  });

  it('trains on each sample once if the job resumes with another batch size', async () => {
    const visits = { program: { module: path.resolve(import.meta.dirname, 'programs/visits.ts') }, worldSize: 1 };
    await run({ ...visits, globalBatchSize: 2, steps: 5 });
    const output = await run({ ...visits, globalBatchSize: 7, epochs: 1, attempt: 2 });
    assert.match(output, /from step 5 to 7/);
    assert.match(output, /"once":1[,}]/);
  });

  it('is a configuration error if the size of the dataset is unknown', async () => {
    const output = await run({ program: small, worldSize: 1, epochs: 1 }, exitCodes.configuration);
    assert.match(output, /training.epochs needs the size of the dataset/);
  });
});

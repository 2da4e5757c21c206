import assert from 'node:assert/strict';
import path from 'node:path';
import { engineEnvOf } from '../e2e/engine-env.ts';
import { complete, exitsOf, outputs } from '../e2e/outcomes.ts';
import { type WorkerGroupOptions, type WorkerProcess, WorkerRig } from '../e2e/worker-group.ts';

const env = { ...engineEnvOf(process.env), HAYATE_ENGINE: 'xla' };
const job: WorkerGroupOptions = { worldSize: 2, sharding: 'Optimizer', steps: 120, everySteps: 50, env };
const slow = { ...job, parameters: { batchMs: 100 } };

const savedSteps = ({ output }: WorkerProcess) =>
  [...output.matchAll(/wrote \S+step-(\d+)\./g)].map(([, step]) => Number(step));

describe('the checkpoints of a sharded job @native', function () {
  this.timeout(300_000);
  let rig: WorkerRig;
  beforeEach(() => void (rig = new WorkerRig()));
  afterEach(() => rig.close());

  async function interrupt(options: WorkerGroupOptions, after: RegExp, rank: number, signal: NodeJS.Signals) {
    const workers = rig.start(options);
    await workers[0]!.waitForOutput(after);
    workers[rank]!.signal(signal);
    await exitsOf(workers);
    return workers[0]!;
  }

  it('become more frequent after rank 0 is lost, and leave the regular ones and the result as they are', async () => {
    await interrupt(slow, /first step after/, 0, 'SIGKILL');
    const second = await interrupt({ ...slow, attempt: 2 }, /(wrote \S+step-\d+\.[^]*){3}/, 1, 'SIGKILL');
    const keptStep = savedSteps(second).at(-1)!;
    assert.ok(keptStep < 50, second.output);
    assert.deepEqual(rig.checkpoints().at(-1), `uid-1/2/step-${keptStep}.safetensors`);

    const { workers, digest } = await complete(rig, { ...slow, attempt: 3, checkpoint: { keep: 3 } });
    assert.match(outputs(workers), new RegExp(`from step ${keptStep} to 120`));
    assert.ok(savedSteps(workers[0]!).length > 3, outputs(workers));
    const names = rig.checkpoints().map((file) => path.basename(file, '.safetensors'));
    assert.deepEqual(names, ['step-50', 'step-100', 'step-120']);
    assert.equal(digest, (await complete(rig, { ...job, jobUid: 'undisturbed' })).digest);
  });

  it('stay as they are after a stop, and after an error of the program on either rank @slow', async () => {
    await interrupt(slow, /first step after/, 1, 'SIGTERM');
    for (const rank of [0, 1]) {
      const parameters = { fault: { rank, step: 45, kind: 'throw' } };
      const failed = rig.start({ ...job, attempt: 2 + rank, parameters });
      assert.equal((await exitsOf(failed))[rank]![0], 21, outputs(failed));
    }
    const { workers } = await complete(rig, { ...job, attempt: 4, parameters: { batchMs: 20 } });
    assert.deepEqual(savedSteps(workers[0]!), [50, 100, 120]);
  });
});

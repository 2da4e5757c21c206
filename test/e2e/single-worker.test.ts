import assert from 'node:assert/strict';
import { digestState } from '../../worker/checkpoint/testing/digest-state.ts';
import { buildTraining } from '../../worker/compile/build.ts';
import { initialState } from '../../worker/compile/testing/initial-state.ts';
import { openEngine } from '../../worker/engine/open.ts';
import { loadProgram } from '../../worker/program/load.ts';
import { parseParameters } from '../../worker/program/parameters.ts';
import { singleRankReducer } from '../../worker/step/gradient-reducer.ts';
import { runTraining } from '../../worker/step/run.ts';
import { small, WorkerRig } from './worker-group.ts';

const steps = 20;
const batchSize = 4;

/** Weights digest of the same run with its gradients routed through a single-rank all-reduce. */
async function digestByAllReduce(): Promise<string> {
  const program = await loadProgram(small, '/');
  const training = await buildTraining({
    program,
    parameters: parseParameters(program, {}),
    batchSize,
    seed: 42,
    recycling: true,
    engine: await openEngine('wasm'),
  });
  assert.ok(training.buckets.length > 0);
  const { state } = await runTraining({
    training,
    reducer: singleRankReducer(training),
    state: initialState(training),
    rank: 0,
    worldSize: 1,
    steps,
    checkpointEverySteps: 100,
    clock: () => performance.now(),
    post: () => {},
    stopAfter: () => undefined,
  });
  return (await digestState(state)).weights;
}

describe('a single worker @e2e', function () {
  this.timeout(90_000);
  let rig: WorkerRig;
  beforeEach(() => {
    rig = new WorkerRig();
  });
  afterEach(async () => await rig.close());

  const trained = async (attempt: number, until: number) => {
    const setting = { worldSize: 1, globalBatchSize: batchSize, everySteps: 8, attempt, steps: until };
    const [only] = rig.start(setting);
    const { code } = await only!.ended;
    assert.equal(code, 0, only!.output);
    const [report] = rig.reports(1);
    return { report: report!, output: only!.output };
  };

  it('skips communication, checkpoints, resumes, and matches the weights of a single-rank all-reduce', async () => {
    await trained(1, 12);
    assert.deepEqual(rig.checkpoints(), ['uid-1/1/step-8.safetensors', 'uid-1/1/step-12.safetensors']);
    const { report, output } = await trained(2, steps);
    assert.match(output, /resuming from the checkpoint of step 12/);
    assert.equal(report.weightsDigest, await digestByAllReduce());
    assert.deepEqual(report.communication.bucketsByCollective, {});
    assert.equal(report.communication.exposedSeconds, 0);
    assert.equal(report.memory.measuredPeakBytes, report.memory.predictedPeakBytes);
  });
});

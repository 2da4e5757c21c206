import assert from 'node:assert/strict';
import { modelNamed } from '../../../test/bench/models.ts';
import { encodeCheckpoint } from '../../checkpoint/format.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import { decodeState } from '../../checkpoint/testing/decode-state.ts';
import { digestState } from '../../checkpoint/testing/digest-state.ts';
import { buildTraining } from '../../compile/build.ts';
import { initialState } from '../../compile/testing/initial-state.ts';
import { loadProgram } from '../../program/load.ts';
import { parseParameters } from '../../program/parameters.ts';
import type { FromCompute } from '../../rank/compute/messages.ts';
import { singleRankReducer } from '../../step/gradient-reducer.ts';
import { runTraining } from '../../step/run.ts';
import { openTestEngine } from '../testing/test-engines.ts';

const steps = 6;

/** Trains on a new engine, from scratch or from a checkpoint. */
async function train(from?: TrainingState) {
  const program = await loadProgram(modelNamed('alexnet').source, process.cwd());
  const parameters = parseParameters(program, { imageSize: 67, width: 1 / 16, classes: 10 });
  const engine = await openTestEngine('xla');
  const training = await buildTraining({
    program,
    parameters,
    batchSize: 4,
    seed: 7,
    recycling: true,
    engine,
  });
  const snapshots: TrainingState[] = [];
  const { state } = await runTraining({
    training,
    reducer: singleRankReducer(training),
    state: from ?? initialState(training),
    rank: 0,
    worldSize: 1,
    steps,
    checkpointEverySteps: steps / 2,
    clock: () => performance.now(),
    post: (message: FromCompute) => void (message.kind === 'checkpoint' && snapshots.push(message.state)),
    stopAfter: () => undefined,
  });
  engine.dispose();
  return { state, snapshots };
}

/** Round-trips the state through a checkpoint. */
async function restored(state: TrainingState): Promise<TrainingState> {
  const { tensors } = await digestState(state);
  const bytes = Buffer.concat(encodeCheckpoint('job', state, tensors));
  const read = await decodeState(bytes, state);
  assert.ok(read.ok);
  return read.value;
}

describe('resuming a CNN from a checkpoint on XLA @native', () => {
  it('matches an uninterrupted run bitwise', async function () {
    this.timeout(120_000);
    const through = await train();
    const checkpoint = await restored(through.snapshots[0]!);
    assert.equal(checkpoint.step, steps / 2);
    const expected = await digestState(through.state);
    assert.deepEqual(await digestState((await train(checkpoint)).state), expected);
  });
});

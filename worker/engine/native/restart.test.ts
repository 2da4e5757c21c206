import assert from 'node:assert/strict';
import { env } from 'node:process';
import { digestState } from '../../checkpoint/digest.ts';
import { encodeCheckpoint } from '../../checkpoint/format.ts';
import { checkState } from '../../checkpoint/read.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import { buildTraining } from '../../compile/build.ts';
import { loadBuiltin } from '../../program/load.ts';
import { parseParameters } from '../../program/parameters.ts';
import type { FromCompute } from '../../rank/compute/messages.ts';
import { singleRankReducer } from '../../step/loopback.ts';
import { runTraining } from '../../step/run.ts';
import { installProblem } from '../install/installed.ts';
import { openEngine } from '../open.ts';
import { tested } from '../testing/tested.ts';

const steps = 6;

/** Trains on an engine of its own, from the start or from a checkpoint. */
async function train(from?: TrainingState) {
  const program = await loadBuiltin('vgg16');
  const parameters = parseParameters(program, { imageSize: 32, width: 1 / 16, classes: 10 });
  const engine = await openEngine('native', tested);
  const training = await buildTraining({
    program,
    parameters,
    batchSize: 4,
    seed: 7,
    recycling: true,
    engine,
    convolutions: from?.convolutions,
  });
  const snapshots: TrainingState[] = [];
  const { state } = await runTraining({
    training,
    reducer: singleRankReducer(training),
    state: from ?? training.initial,
    rank: 0,
    worldSize: 1,
    steps,
    checkpointEverySteps: steps / 2,
    clock: () => performance.now(),
    post: (message: FromCompute) => void (message.kind === 'snapshot' && snapshots.push(message.state)),
    stopAfter: () => undefined,
  });
  const convolver = engine.convolutions?.convolver;
  engine.dispose();
  return { state, snapshots, convolver };
}

/** The state after it was written to a checkpoint and read again. */
async function restored(state: TrainingState): Promise<TrainingState> {
  const { tensors } = await digestState(state);
  const bytes = Buffer.concat(encodeCheckpoint('job', state, tensors));
  const read = await checkState(bytes, { jobUid: 'job', initial: state, steps });
  assert.ok(read.ok);
  return read.value;
}

describe(`a training on the ${tested.device} that is restarted from its checkpoint @native`, () => {
  it('ends with the weights of one that ran through, to the bit, whichever algorithms are faster then', async function () {
    this.timeout(120_000);
    const problem = installProblem(env, tested.device);
    if (problem !== undefined) {
      console.log(`      left out: ${problem}`);
      this.skip();
    }
    const through = await train();
    const checkpoint = await restored(through.snapshots[0]!);
    assert.equal(checkpoint.step, steps / 2);
    const expected = await digestState(through.state);
    assert.deepEqual(await digestState((await train(checkpoint)).state), expected);
    if (through.convolver !== 'an emulated GPU') return;
    // Each emulated GPU that is opened measures another algorithm as the fastest.
    const { convolutions, ...unaware } = checkpoint;
    assert.ok(convolutions !== undefined);
    const anew = [await train(unaware), await train(unaware)];
    const digests = await Promise.all(anew.map(({ state }) => digestState(state)));
    assert.notEqual(digests[0]!.weights, digests[1]!.weights);
  });
});

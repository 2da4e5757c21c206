import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { env } from 'node:process';
import type { TrainingState } from '../../checkpoint/state.ts';
import { buildTraining } from '../../compile/build.ts';
import { type BuiltinName, loadBuiltin } from '../../program/load.ts';
import { parseParameters } from '../../program/parameters.ts';
import type { FromCompute } from '../../rank/compute/messages.ts';
import { singleRankReducer } from '../../step/loopback.ts';
import { runTraining } from '../../step/run.ts';
import { installProblem } from '../install/installed.ts';
import { openEngine } from '../open.ts';
import { tested } from '../testing/tested.ts';

/** Trains a small network for some steps. Gradients go through the exchange, with one rank, or with `alone` directly to the updates. */
async function train(name: BuiltinName, imageSize: number, singleRank: boolean) {
  const program = await loadBuiltin(name);
  const parameters = parseParameters(program, { imageSize, width: 1 / 16, classes: 10 });
  const engine = await openEngine('native', tested);
  const asked = { program, parameters, batchSize: 2, seed: 7, recycling: true, engine, singleRank };
  const training = await buildTraining(asked);
  const said: FromCompute[] = [];
  const { state } = await runTraining({
    training,
    reducer: singleRankReducer(training),
    state: training.initial,
    rank: 1,
    worldSize: 1,
    steps: 7,
    checkpointEverySteps: 1000,
    clock: () => performance.now(),
    post: (message) => void said.push(message),
    stopAfter: () => undefined,
  });
  engine.dispose();
  const losses = said.flatMap((message) => (message.kind === 'step' ? [message.loss] : []));
  return { digests: digestsOf(state), losses };
}

/** Digests of all tensors. Comparing them is faster than comparing millions of numbers. */
function digestsOf({ tensors }: TrainingState): string[] {
  return tensors.map(({ name, data }) => `${name} ${createHash('sha256').update(data).digest('hex')}`);
}

describe(`a training on the ${tested.device} that exchanges its gradients with itself @native`, () => {
  const deterministic = env['HAYATE_GPU_DETERMINISTIC'];
  before(function () {
    const problem = installProblem(env, tested.device);
    if (problem !== undefined) {
      console.log(`      left out: ${problem}`);
      this.skip();
    }
    // Otherwise two trainings on a GPU may choose different algorithms, since they measure.
    env['HAYATE_GPU_DETERMINISTIC'] = '1';
  });
  after(() => {
    if (deterministic === undefined) delete env['HAYATE_GPU_DETERMINISTIC'];
    else env['HAYATE_GPU_DETERMINISTIC'] = deterministic;
  });

  for (const [name, imageSize] of [
    ['alexnet', 67],
    ['vgg16', 32],
    ['resnet50', 32],
  ] as const) {
    it(`ends with the weights of ${name} trained without an exchange, to the bit`, async function () {
      this.timeout(120_000);
      const [singleRank, markedReady] = [await train(name, imageSize, true), await train(name, imageSize, false)];
      assert.equal(singleRank.losses.length, 7);
      assert.notEqual(singleRank.losses[0], singleRank.losses[6]);
      assert.deepEqual(markedReady, singleRank);
    });
  }
});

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
import { skipTest } from '../testing/skip.ts';

/** Trains a small network on one rank. Gradients go through a loopback all-reduce unless `singleRank` is set. */
async function train(name: BuiltinName, imageSize: number, singleRank: boolean) {
  const program = await loadBuiltin(name);
  const parameters = parseParameters(program, { imageSize, width: 1 / 16, classes: 10 });
  const engine = await openEngine('native');
  const request = { program, parameters, batchSize: 2, seed: 7, recycling: true, engine, singleRank };
  const training = await buildTraining(request);
  const messages: FromCompute[] = [];
  const { state } = await runTraining({
    training,
    reducer: singleRankReducer(training),
    state: training.initial,
    rank: 1,
    worldSize: 1,
    steps: 7,
    checkpointEverySteps: 1000,
    clock: () => performance.now(),
    post: (message) => void messages.push(message),
    stopAfter: () => undefined,
  });
  engine.dispose();
  const losses = messages.flatMap((message) => (message.kind === 'step' ? [message.loss] : []));
  return { digests: digestsOf(state), losses };
}

/** Digests of all tensors. Comparing them is faster than comparing millions of numbers. */
function digestsOf({ tensors }: TrainingState): string[] {
  return tensors.map(({ name, data }) => `${name} ${createHash('sha256').update(data).digest('hex')}`);
}

describe('loopback all-reduce on the native engine @native', () => {
  before(function () {
    const problem = installProblem(env, 'cpu');
    if (problem !== undefined) skipTest(this, problem);
  });

  for (const [name, imageSize] of [
    ['alexnet', 67],
    ['vgg16', 32],
    ['resnet50', 32],
  ] as const) {
    it(`gives bitwise identical weights to training ${name} without all-reduce`, async function () {
      this.timeout(120_000);
      const [singleRank, loopback] = [await train(name, imageSize, true), await train(name, imageSize, false)];
      assert.equal(singleRank.losses.length, 7);
      assert.notEqual(singleRank.losses[0], singleRank.losses[6]);
      assert.deepEqual(loopback, singleRank);
    });
  }
});

import assert from 'node:assert/strict';
import { peakBytes } from '../../compile/budget/peak.ts';
import { buildTraining } from '../../compile/build.ts';
import type { Engine } from '../../engine/engine.ts';
import { openEngine } from '../../engine/open.ts';
import { defineTraining, type TrainingProgram } from '../../program/define.ts';
import { everything } from '../testing/small-programs.ts';
import { bits, postedOf, type SingleRankResult, trainSingleRank } from '../testing/train-single-rank.ts';

describe('training with validation data', () => {
  let engine: Engine;
  beforeEach(async () => {
    engine = await openEngine('wasm');
  });

  const build = (program: TrainingProgram, batchSize: number, changes: { singleRank?: boolean } = {}) =>
    buildTraining({ program, parameters: {}, batchSize, seed: 7, recycling: true, engine, ...changes });

  const everyFour = { ...everything, validation: { ...everything.validation!, everySteps: 4 } };

  it('validates periodically without affecting the weights', async () => {
    const { validation: _, ...unmeasured } = everything;
    const undisturbed = await trainSingleRank(await build(unmeasured, 8));
    const found: unknown[] = [];
    for (const singleRank of [false, true]) {
      const result = await trainSingleRank(await build(everyFour, 8, { singleRank }));
      assert.deepEqual(bits(result.finished.state), bits(undisturbed.finished.state));
      assert.deepEqual(
        postedOf(result, 'step').flatMap(({ warning }) => warning ?? []),
        [],
      );
      assert.equal(engine.liveBytes(), 0);
      found.push(result.measured);
    }
    assert.deepEqual(
      (found[0] as SingleRankResult['measured']).map(({ step }) => step),
      [4, 8, 12],
    );
    assert.deepEqual(found[0], found[1]);
  });

  it('uses exactly the planned bytes if validation needs more memory than a step', async () => {
    const wide = defineTraining({
      ...everything,
      model: (tf) =>
        tf.sequential({
          layers: [
            tf.layers.flatten({ inputShape: [6, 6, 1] }),
            tf.layers.dense({ units: 20, trainable: false }),
            tf.layers.dense({ units: 3 }),
          ],
        }),
      optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
      validation: {
        ...everything.validation!,
        metrics: [{ far: (tf, _, prediction) => tf.mean(tf.square(tf.tile(prediction, [1, 1000]))) }],
      },
    });
    const training = await build(wide, 8);
    assert.ok(peakBytes(training) > training.plan.peak.bytes);
    assert.equal(training.validation?.evaluation.shared.size, 2);
    const { finished } = await trainSingleRank(training);
    assert.equal(finished.measuredPeakBytes, peakBytes(training));
  });

  it('defers a validation to the resumed run if a stop was requested', async () => {
    const undisturbed = await trainSingleRank(await build(everyFour, 8));
    const training = await build(everyFour, 8);
    const stopped = await trainSingleRank(training, { stopAfter: () => 6 });
    assert.deepEqual([stopped.finished.state.step, stopped.measured], [4, []]);
    const resumed = await trainSingleRank(training, { state: stopped.finished.state });
    assert.deepEqual(resumed.measured, undisturbed.measured);
  });

  it('stops early if the group decides to, after posting the best model', async () => {
    const decisions = [{ isBest: true }, { isBest: false, stopReason: 'enough' }];
    const result = await trainSingleRank(await build(everyFour, 8), {
      reportValidation: async () => decisions.shift(),
    });
    const { state, stopped, stoppedEarly } = result.finished;
    assert.deepEqual([state.step, stopped, stoppedEarly], [8, false, 'enough']);
    assert.deepEqual(
      postedOf(result, 'best').map((message) => message.state.step),
      [4],
    );
  });

  it('repeats the validation of an early stop, even if no validation is due at the resumed step', async () => {
    const training = await build({ ...everyFour, validation: { ...everyFour.validation, patience: 2 } }, 8);
    const { state } = (await trainSingleRank(training, { steps: 6 })).finished;
    const best = { step: 2, value: 1 };
    const { metric } = training.validation!.monitor;
    const lastStepAfter = async (waited: number) => {
      const { finished } = await trainSingleRank(training, {
        state: { ...state, earlyStopping: { metric, step: 6, best, lastImprovement: best, waited } },
        reportValidation: async () => ({ isBest: false, stopReason: 'enough' }),
      });
      return finished.state.step;
    };
    assert.equal(await lastStepAfter(2), 6);
    assert.equal(await lastStepAfter(1), 8);
  });

  it('evaluates a smaller last batch with a custom loss', async () => {
    const own = defineTraining({
      ...everything,
      loss: (tf, y, prediction) => tf.losses.softmaxCrossEntropy(tf.oneHot(y, 3), prediction),
      validation: { data: () => ({ numSamples: 11, x: new Float32Array(11 * 36), y: new Int32Array(11) }) },
    });
    const training = await build(own, 8);
    // Drop x from the example, as the data thread does.
    const { data } = training;
    const source: typeof data = {
      example: data.example && { ...data.example, x: new Float32Array() },
      samples: data.samples,
      training: (...all) => data.training(...all),
      validationData: (...all) => data.validationData(...all),
    };
    const { measured } = await trainSingleRank(Object.assign(training, { data: source }));
    assert.equal(measured.length, 1);
  });

  it('fails before the first step if the data is empty', async () => {
    const none = { ...everything, validation: { data: () => [] } };
    const posted: unknown[] = [];
    const training = await build(none, 8);
    await assert.rejects(
      trainSingleRank(training, { post: (message) => posted.push(message) }),
      /validation\.data has no samples/,
    );
    assert.deepEqual(posted, []);
  });

  it('fails if a metric is NaN', async () => {
    const broken = () => [{ x: new Float32Array(36).fill(Number.NaN), y: new Int32Array(1) }];
    const training = await build({ ...everything, validation: { data: broken, everySteps: 1 } }, 8);
    await assert.rejects(
      trainSingleRank(training),
      /loss on validation samples is NaN or infinite; check validation\.data/,
    );
  });

  it('warns if the data seems infinite', async () => {
    const endless = function* () {
      for (;;) yield { x: new Float32Array(36), y: new Int32Array(1) };
    };
    const warnings: string[] = [];
    let nowMs = 0;
    const post = (message: { kind: string; message?: string }) => {
      if (message.kind === 'warning') warnings.push(message.message ?? '');
    };
    await trainSingleRank(await build({ ...everything, validation: { data: endless, everySteps: 4 } }, 8), {
      post,
      clock: () => (nowMs += 1000),
      stopAfter: () => (warnings.length > 0 ? 1 : undefined),
    });
    assert.match(
      warnings.join(),
      /^validation is still running after \d+ samples and 60 s; validation\.data must be finite$/,
    );
  });
});

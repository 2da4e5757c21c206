import assert from 'node:assert/strict';
import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import * as fc from 'fast-check';
import { type JobIdentity, resumedCounters } from '../../checkpoint/identity.ts';
import type { Counters } from '../../checkpoint/state.ts';
import { learningRateAt } from '../../compile/optimizer/learning-rate.ts';
import { totalSteps } from '../../data/epochs.ts';
import type { EarlyStoppingState } from '../../program/validation/early-stopping.ts';
import { terminationOf } from '../termination.ts';
import type { Restored } from './restore.ts';
import { applyResume, withDuration } from './restore.ts';

interface Settings {
  length: { steps: number } | { epochs: number };
  warmup: { warmupSteps: number } | { warmupRatio: number };
  peak: number;
  decay: 'linear' | 'cosine';
  globalBatchSize: number;
  datasetSize: number;
  patience?: number;
  builtin?: string | undefined;
  validationRows?: string;
}
type Saved = Counters & { identity: JobIdentity; earlyStopping?: EarlyStoppingState };

const end = 0.01;
/** An epoch takes 100 steps. */
const usual: Settings = {
  length: { epochs: 1 },
  warmup: { warmupSteps: 0 },
  peak: 1,
  decay: 'linear',
  globalBatchSize: 4,
  datasetSize: 400,
};

function identityOf({ length, warmup, globalBatchSize, datasetSize, ...settings }: Settings): JobIdentity {
  return {
    aspects: { dataSize: `${datasetSize} samples`, validationRows: settings.validationRows ?? 'rows' },
    builtin: settings.builtin ?? '',
    program: [],
    parameters: {},
    schedule: {
      globalBatchSize,
      batchSize: globalBatchSize,
      totalUpdates: 0,
      datasetSize,
      ...('warmupSteps' in warmup ? { decayStart: warmup.warmupSteps } : warmup),
      ...('epochs' in length && length),
    },
  };
}

/** Starts an attempt as rank 0 does. `trained` returns what the attempt saves after some steps. */
function start(settings: Settings, saved?: Saved, otherJob?: Restored['otherJob']) {
  const { length, warmup, peak, decay, globalBatchSize, datasetSize, patience, builtin } = settings;
  const training = { ...length, globalBatchSize, program: { builtin }, parameters: {} };
  const config = { training, job: { name: 'job' }, checkpoint: {} } as WorkerConfig;
  const counters = saved ? resumedCounters(saved, identityOf(settings)) : { step: 0 };
  const steps = totalSteps(training, datasetSize, counters);
  const identity = withDuration(identityOf(settings), steps);
  const loaded = { ...counters, earlyStopping: saved?.earlyStopping, tensors: [] };
  const restored = { state: loaded, identity: saved?.identity, unusable: [], otherJob };
  const monitor = { metric: 'loss', mode: 'min', minDelta: 0, patience } as const;
  const { state, warnings } = applyResume({ config }, restored, identity, monitor);
  const { step, samples = 0, decayShift } = state;
  const stepsLeft = steps - step;
  const rateAfter = (more: number) => learningRateAt({ peak, decay, end, ...warmup }, step + more, steps, decayShift);
  return {
    step,
    stepsLeft,
    warmupSteps: identity.schedule.decayStart!,
    warning: warnings.map(({ message }) => message).join('\n'),
    rateAfter,
    rates: Array.from({ length: stepsLeft }, (_, more) => rateAfter(more)),
    trained: (more: number): Saved => ({
      step: step + more,
      samples: samples + more * globalBatchSize,
      decayShift,
      identity,
    }),
  };
}
type Attempt = ReturnType<typeof start>;

const tolerance = 1e-9;

/** Asserts that a linear decay from the peak 1 has done the share `place`, and reaches its end in equal steps. */
function assertDecaysFrom({ rates }: Attempt, place: number): void {
  assert.ok(rates.length > 0);
  for (const [index, rate] of rates.entries()) {
    const expected = end + (1 - end) * (1 - place) * (1 - index / rates.length);
    assert.ok(Math.abs(rate - expected) < tolerance, `rate ${index} is ${rate}, not ${expected}`);
  }
}

describe('the learning rate of a resumed job', () => {
  const epochs = fc.record({ epochs: fc.constantFrom(0.5, 1, 1.3, 2, 3) });
  const steps = fc.record({ steps: fc.integer({ min: 1, max: 300 }) });
  const fields = {
    length: fc.oneof({ arbitrary: epochs, weight: 3 }, steps),
    warmup: fc.oneof(
      fc.record({ warmupSteps: fc.oneof(fc.nat(20), fc.nat(400)) }),
      fc.record({ warmupRatio: fc.constantFrom(0, 0.03, 0.25, 0.9, 1) }),
    ),
    peak: fc.constantFrom(0.5, 1, 2),
    globalBatchSize: fc.integer({ min: 1, max: 16 }),
    datasetSize: fc.integer({ min: 1, max: 400 }),
  };
  const firstSettings = fc.record({ ...fields, decay: fc.constantFrom('linear', 'cosine') });
  const percents = fc.oneof(fc.nat(100), fc.constant(100));
  const stepsOf = (percent: number, { stepsLeft }: Attempt) => Math.ceil((percent * stepsLeft) / 100);
  const resume = fc.record({ percentTrained: percents, changes: fc.record(fields, { requiredKeys: [] }) });

  function assertSound({ rates, step, stepsLeft, warmupSteps, rateAfter }: Attempt, { peak }: Settings): void {
    let hasFallen = false;
    for (const [index, rate] of rates.entries()) {
      assert.ok(rate >= 0 && rate <= peak + tolerance, `rate ${index} is ${rate}`);
      const rise = rate - (rates[index - 1] ?? rate);
      assert.ok(!hasFallen || rise <= 0, `rate ${index} has risen again`);
      hasFallen ||= rise < -tolerance;
    }
    const hasDecayBegun = hasFallen || (stepsLeft > 0 && step + stepsLeft > warmupSteps);
    if (hasDecayBegun) assert.ok(Math.abs(rateAfter(stepsLeft) - end) < tolerance, 'the decay misses its end');
  }

  it('stays between 0 and the peak, falls to its end, and survives a restart, whatever has changed', () => {
    const resumes = fc.array(resume, { minLength: 1, maxLength: 3 });
    const property = fc.property(firstSettings, resumes, percents, (first, all, percentAtRestart) => {
      let settings: Settings = first;
      let attempt = start(settings);
      for (const { percentTrained, changes } of all) {
        const next = start({ ...settings, ...changes }, attempt.trained(stepsOf(percentTrained, attempt)));
        const isBeyondEnd = next.stepsLeft < 0;
        if (isBeyondEnd) continue;
        settings = { ...settings, ...changes };
        attempt = next;
        assertSound(attempt, settings);
        const trained = stepsOf(percentAtRestart, attempt);
        const restarted = start(settings, attempt.trained(trained));
        assert.deepEqual([restarted.rates, restarted.warning], [attempt.rates.slice(trained), '']);
      }
    });
    fc.assert(property, { numRuns: 3000 });
  });

  describe('with epochs', () => {
    const warmup = { warmupSteps: 20 };
    const otherSettings = fc.record(
      {
        warmup: fields.warmup,
        globalBatchSize: fields.globalBatchSize,
        datasetSize: fc.integer({ min: 1, max: 10 }).map((hundreds) => 100 * hundreds),
      },
      { requiredKeys: [] },
    );
    const stepsAfterWarmup = fc.integer({ min: 20, max: 99 });

    it('keeps its place in the decay if epochs is unchanged', () => {
      const property = fc.property(otherSettings, stepsAfterWarmup, (changes, step) => {
        const resumed = start({ ...usual, warmup, ...changes }, start({ ...usual, warmup }).trained(step));
        assertDecaysFrom(resumed, (step - 20) / 80);
        assert.doesNotMatch(resumed.warning, /now decays/);
      });
      fc.assert(property, { examples: [[{ warmup: { warmupSteps: 60 } }, 20]] });
    });

    it('continues from the share of epochs that is done if epochs has changed, and warns', () => {
      const property = fc.property(otherSettings, fc.integer({ min: 20, max: 100 }), (changes, step) => {
        const saved = start({ ...usual, warmup }).trained(step);
        const resumed = start({ ...usual, warmup, ...changes, length: { epochs: 2 } }, saved);
        assertDecaysFrom(resumed, step / 200);
        assert.match(resumed.warning, /the learning rate now decays over 2 epochs/);
      });
      fc.assert(property, { examples: [[{}, 100]] });
    });

    it('continues a warmup unless the new settings end it', () => {
      const long = { ...usual, warmup: { warmupSteps: 200 } };
      const saved = start(long).trained(10);
      const short = { ...usual, warmup: { warmupSteps: 5 }, datasetSize: 800 };
      assert.equal(start({ ...short, warmup }, saved).rates[0], 10 / 20);
      assert.equal(start({ ...long, length: { epochs: 3 } }, saved).rates[0], 10 / 200);
      assertDecaysFrom(start(short, saved), 0);
      assertDecaysFrom(start({ ...short, datasetSize: 400 }, saved), 0);
      assertDecaysFrom(start({ ...short, length: { epochs: 2 } }, saved), 0.05);
    });

    it('does not warm up again after a resume that had no step left', () => {
      const finished = start(usual).trained(100);
      const long = { ...usual, warmup: { warmupSteps: 150 }, datasetSize: 800 };
      const idle = start(long, finished);
      assert.equal(idle.stepsLeft, 0);
      assertDecaysFrom(start({ ...long, length: { epochs: 2 } }, idle.trained(0)), 0.5);
    });

    it('takes a checkpoint without epochs for one with other epochs, unless its last step and data are the same', () => {
      const first = start({ ...usual, warmup });
      const saved = first.trained(60);
      const { epochs: _, ...schedule } = saved.identity.schedule;
      const ofSteps = { ...saved, identity: { ...saved.identity, schedule } };
      const unchanged = start({ ...usual, warmup }, ofSteps);
      assert.deepEqual([unchanged.rates, unchanged.warning], [first.rates.slice(60), '']);
      assertDecaysFrom(start({ ...usual, warmup, globalBatchSize: 2 }, ofSteps), 0.6);
      const withSameLastStep = start({ ...usual, warmup, globalBatchSize: 8, datasetSize: 800 }, ofSteps);
      assert.equal(withSameLastStep.stepsLeft, 40);
      assertDecaysFrom(withSameLastStep, 0.6);
    });
  });
});

describe('a job that resumes a finished job', () => {
  const first = { name: 'first', directory: '/volume', jobUid: 'uid' };

  for (const [length, advice] of [
    [{ epochs: 1 }, /No epochs are left, .* raise training\.epochs; to start a new stage .*job:first/],
    [{ steps: 100 }, /No steps are left, .* raise training\.steps; to start a new stage .*job:first/],
  ] as const)
    it(`is refused on other data with the same ${Object.keys(length).join()}, and is pointed to stages`, () => {
      const finished = start({ ...usual, length }).trained(100);
      const resume = () => start({ ...usual, length, datasetSize: 800 }, finished, first);
      assert.throws(resume, (error) => terminationOf(error).reason === 'NothingToTrain');
      assert.throws(resume, advice);
    });

  it('is accepted on the same data, on other validation data, or with more epochs', () => {
    const finished = start(usual).trained(100);
    assert.equal(start(usual, finished, first).stepsLeft, 0);
    assert.equal(start({ ...usual, validationRows: 'other rows' }, finished, first).stepsLeft, 0);
    assert.equal(start({ ...usual, datasetSize: 800, length: { epochs: 2 } }, finished, first).stepsLeft, 200);
  });
});

describe('the warning of a job that resumes on more rows after it has stopped early', () => {
  const best = { step: 10, value: 1 };
  const earlyStopping = { metric: 'loss', step: 30, best, lastImprovement: best, waited: 2 };
  const warningOf = (changes: Partial<Settings>, step = 30, lastValidation = step) => {
    const settings = { ...usual, patience: 2, builtin: changes.builtin };
    const saved = { ...start(settings).trained(step), earlyStopping: { ...earlyStopping, step: lastValidation } };
    return start({ ...settings, datasetSize: 800, ...changes }, saved).warning;
  };

  it('advises more patience instead of counting the steps left', () => {
    assert.match(warningOf({}), /samples\. No step is trained, .* raise validation\.patience above 2; to start a new/);
    assert.match(warningOf({ builtin: 'causal-lm' }), /raise training\.parameters\.earlyStoppingPatience above 2/);
    assert.doesNotMatch(warningOf({}), /Steps left/);
  });

  it('advises more patience if the job gets more epochs instead of more rows', () => {
    const warning = warningOf({ datasetSize: 400, length: { epochs: 2 } }, 100);
    assert.match(warning, /over 2 epochs.* No step is trained, .* raise validation\.patience above 2/);
  });

  it('also advises more epochs if none are left', () => {
    assert.match(warningOf({}, 100), /raise validation\.patience above 2\. No epochs are left/);
  });

  it('counts the steps left if the job trains on', () => {
    assert.match(warningOf({ patience: 3 }), /Steps left: 140 of 170/);
    assert.match(warningOf({ validationRows: 'other rows' }), /Steps left: 140 of 170/);
    assert.match(warningOf({}, 35, 30), /Steps left: 130 of 165/);
  });
});

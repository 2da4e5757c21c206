import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { learningRateAt } from '../compile/optimizer/learning-rate.ts';
import { type JobIdentity, planResume } from './identity.ts';

const job = (schedule: Partial<JobIdentity['schedule']> = {}, rest: Partial<JobIdentity> = {}): JobIdentity => ({
  aspects: {},
  builtin: '',
  program: [],
  parameters: {},
  schedule: { globalBatchSize: 8, batchSize: 8, totalUpdates: 100, decayStart: 10, ...schedule },
  ...rest,
});

describe('planResume', () => {
  it('lists the changed files of a program, and only warns if they are accepted', () => {
    const program = (files: Record<string, string>) =>
      job({}, { program: Object.entries(files).map(([file, sha256]) => ({ file, sha256 })) });
    const [before, now] = [program({ a: '1', b: '1', main: '1' }), program({ a: '2', c: '1', main: '1' })];
    assert.match(planResume(before, now, { step: 5 }, false).refusal!.problem, /: a has changed, c is new, b is gone$/);
    const { refusal, warnings } = planResume(before, now, { step: 5 }, true);
    assert.deepEqual([refusal, warnings.map(({ reason }) => reason)], [undefined, ['SettingsChanged']]);
  });

  it('refuses other tokens only if they may be due to another encoding of text', () => {
    const resume = (before: Partial<JobIdentity>, dataFiles: string) => {
      const now = job({}, { aspects: { dataFiles }, encodingVersion: 2 });
      const { refusal, warnings } = planResume(
        job({}, { aspects: { dataFiles: 'a' }, ...before }),
        now,
        { step: 5 },
        true,
      );
      return refusal?.reason ?? warnings[0]?.reason;
    };
    assert.deepEqual(
      [resume({}, 'a'), resume({}, 'b'), resume({ encodingVersion: 2 }, 'b')],
      [undefined, 'SamplesChanged', 'DatasetChanged'],
    );
  });

  describe('of a built-in text program', () => {
    const digests = 'dataRows dataFiles dataInputs validationRows validationFiles validationInputs'.split(' ');
    const text = (changed: string, parameters = {}, more = {}) => {
      const aspects = Object.fromEntries(digests.map((name) => [name, changed.includes(name) ? 'b' : 'a']));
      return job(
        {},
        { builtin: 'causal-lm', encodingVersion: 4, parameters, aspects: { ...aspects, split: '', ...more } },
      );
    };
    const resume = (before: JobIdentity, now: JobIdentity) => {
      const { warnings, bestReset, refusal } = planResume(before, now, { step: 5 }, false);
      assert.equal(refusal, undefined);
      return { messages: warnings.map(({ message }) => message.replace('resumed from step 5, but ', '')), bestReset };
    };

    it('reports only the set that has changed, once, and keeps the best model if that is the training data', () => {
      const repacked = 'dataRows dataFiles dataInputs validationFiles validationInputs';
      const before = text('', {}, { dataSize: '8 samples' });
      assert.deepEqual(resume(before, text(repacked, { data: 'b' }, { dataSize: '9 samples' })), {
        messages: [
          'the training data has changed from 8 samples to 9 samples. The current epoch may repeat or miss samples',
        ],
        bestReset: undefined,
      });
      const changed = 'the validation data has changed';
      assert.deepEqual(resume(before, text('dataFiles validationRows validationFiles', { validationData: 'b' })), {
        messages: [changed],
        bestReset: changed,
      });
      assert.equal(resume(before, text('validationInputs')).bestReset, changed);
    });
  });

  it('accepts values that are unknown', () => {
    const now = job({}, { aspects: { tokenizer: 'a', labels: '' } });
    for (const aspects of [{}, { tokenizer: '', labels: 'c' }])
      assert.deepEqual(planResume(job({}, { aspects }), now, { step: 5 }, false), { warnings: [], decayShift: 0 });
  });

  it('continues a decay from the same rate to the same end, whenever the batch size changes', () => {
    const learningRate = { peak: 1, warmupSteps: 10, decay: 'linear' } as const;
    const changes = fc.array(
      fc.record({ trained: fc.integer({ min: 1, max: 30 }), left: fc.integer({ min: 31, max: 500 }) }),
    );
    fc.assert(
      fc.property(changes, (all) => {
        let [before, state] = [job(), { step: 0, decayShift: 0 }];
        for (const [at, { trained, left }] of all.entries()) {
          const step = state.step + trained;
          const expected = learningRateAt(learningRate, step, before.schedule.totalUpdates, state.decayShift);
          const now = job({ globalBatchSize: 9 + at, totalUpdates: step + left });
          const { decayShift, warnings } = planResume(before, now, { ...state, step }, false);
          [before, state] = [now, { step, decayShift }];
          const rateAt = (later: number) => learningRateAt(learningRate, later, step + left, decayShift);
          assert.deepEqual(warnings, []);
          assert.ok(Math.abs(rateAt(step) - expected) < 1e-9);
          if (step >= 10) assert.ok(Math.abs(rateAt(step + left - 1) - expected / left) < 1e-9);
        }
      }),
    );
  });

  it('warns that a longer job stretches the decay', () => {
    const { warnings, decayShift } = planResume(job(), job({ totalUpdates: 200 }), { step: 100 }, false);
    assert.equal(decayShift, 0);
    assert.match(warnings[0]!.message, /decays over 200 steps instead of 100/);
  });
});

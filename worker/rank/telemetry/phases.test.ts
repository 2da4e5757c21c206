import assert from 'node:assert/strict';
import { PhaseTracker } from './phases.ts';

describe('PhaseTracker', () => {
  function open() {
    let nowMs = 3000;
    const lines: string[] = [];
    const tracker = new PhaseTracker(
      () => nowMs,
      0,
      (line) => lines.push(line),
    );
    const wait = (seconds: number) => {
      nowMs += 1000 * seconds;
      tracker.logProgress();
    };
    return { tracker, lines, wait };
  }

  it('divides the time from the start of the process to the end of the first step', () => {
    const { tracker, lines, wait } = open();
    tracker.enter('planning');
    wait(2);
    tracker.compilationStarted();
    wait(60);
    for (const phase of ['loading', 'downloading', 'loading'] as const) {
      tracker.enter(phase);
      wait(4);
    }
    tracker.enter('validating');
    tracker.compilationStarted();
    wait(40);
    assert.deepEqual([tracker.status, tracker.timeToFirstStep], [{ validationSeconds: 40 }, undefined]);
    tracker.validated();
    wait(20);
    assert.deepEqual(tracker.status, { firstStepSeconds: 20 });
    tracker.stepEnded();
    const phases = {
      starting: 3,
      planning: 2,
      compiling: 60,
      loading: 8,
      downloading: 4,
      validating: 40,
      firstStep: 20,
    };
    assert.deepEqual([tracker.status, tracker.timeToFirstStep], [{}, phases]);
    assert.deepEqual(lines, [
      'validating: 40 s',
      'running the first step: 20 s',
      'first step after 137 s: starting 3 s, planning 2 s, compiling 60 s, downloading 4 s, loading 8 s, validating 40 s, the step 20 s',
    ]);
  });

  it('reports a later validation in the same way, without adding it to that time', () => {
    const { tracker, wait } = open();
    tracker.stepEnded();
    tracker.enter('validating');
    tracker.stepEnded();
    wait(7);
    assert.deepEqual(tracker.status, { validationSeconds: 7 });
    tracker.validated();
    assert.deepEqual([tracker.status, tracker.timeToFirstStep], [{}, { starting: 3 }]);
  });
});

import assert from 'node:assert/strict';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { describeTransfer, timeLeftEstimator } from '@hayate/crds/worker-report.ts';
import { type JobState, observeJob, observeReport } from './job-state.ts';
import { eventLines, plainProgress, progressLine } from './view.ts';

const job = { name: 'gpt2', namespace: 'default', workers: 2, globalBatchSize: 8, totalSteps: 100 };
const starting: JobState = { ...job, phase: 'Starting', attempt: 1, ready: 0, restarts: 0, failures: [] };
const report = { job: { uid: 'u', attempt: 1 }, step: 0, totalSteps: 100, engine: 'xla' };

describe('the progress of a job that compiles', () => {
  it('shows the executables and the elapsed time', () => {
    const state = { ...starting, report: { ...report, compilation: { done: 3, cached: 0, total: 6, seconds: 41 } } };
    assert.equal(progressLine(state, 80), 'gpt2  ██████████░░░░░░░░░░ compiling, 3/6 executables, 41 s');
    assert.equal(progressLine({ ...state, phase: 'Running' }, 80), 'gpt2  training begins');
  });

  it('shows the rows that have been tokenized', () => {
    const state = { ...starting, report: { ...report, tokenizedRows: 640 } };
    assert.equal(progressLine(state, 80), 'gpt2  tokenizing the data, 640 rows');
  });

  it('names the slowest rank and its phase, unless that is rank 0 or its pod has not started', () => {
    const stateOf = (slowestRank: number, phase: string): JobState => ({
      ...starting,
      phase: 'Restarting',
      report: { ...report, startup: { advances: 1, slowestRank, phase } },
    });
    assert.equal(progressLine(stateOf(9, 'data'), 80), 'gpt2  rank 9 is the slowest (reading the data)');
    assert.deepEqual([stateOf(0, 'data'), stateOf(9, 'starting')].map(plainProgress), [undefined, undefined]);
  });

  it('shows planning together with the download, also in a log', () => {
    const download = { bytes: 2 ** 32, totalBytes: 2 ** 34 };
    const state = { ...starting, report: { ...report, estimatedPlans: 7, download } };
    const text = 'planning the step, 7 plans estimated; downloading the weights, 4.00 GiB of 16.0 GiB';
    assert.deepEqual([progressLine(state, 100), plainProgress(state)], [`gpt2  ${text}`, `gpt2: ${text}`]);
    assert.equal(plainProgress({ ...starting, report: { ...report, step: 5 } }), undefined);
  });

  it('shows a checkpoint that is being written', () => {
    const saving = { ...report, step: 100, saving: { bytes: 2 ** 33, totalBytes: 2 ** 35 } };
    assert.match(progressLine({ ...starting, phase: 'Running', report: saving }, 80), /step 100\/100 {2}saving 25 %$/);
  });

  it('shows the weights that have been loaded', () => {
    const state = { ...starting, report: { ...report, loading: { tensors: 4, total: 8, remainingSeconds: 20 } } };
    assert.equal(progressLine(state, 80), 'gpt2  ██████████░░░░░░░░░░ loading the weights, 4/8 tensors, 20 s left');
  });

  it('shows the download of pretrained weights', () => {
    const state = { ...starting, report: { ...report, download: { bytes: 2 ** 27, totalBytes: 2 ** 28 } } };
    assert.equal(progressLine(state, 80), 'gpt2  ██████████░░░░░░░░░░ downloading the weights, 128 MiB of 256 MiB');
  });

  it('shows the time left of each transfer, from its own rate', () => {
    let nowMs = 0;
    const timeLeft = timeLeftEstimator(() => nowMs);
    const textAt = (seconds: number, mib: number, isVerifying: boolean) => {
      nowMs = 1000 * seconds;
      const transfer = {
        bytes: mib << 20,
        totalBytes: 100 << 20,
        kind: isVerifying ? ('verification' as const) : undefined,
      };
      const download = { ...transfer, ...timeLeft(describeTransfer(transfer), mib, 100) };
      return plainProgress({ ...starting, report: { ...report, download } });
    };
    assert.match(textAt(5, 20, false)!, /of 100 MiB$/);
    assert.match(textAt(15, 40, false)!, /downloading .* 30 s left$/);
    assert.match(textAt(50, 50, true)!, /of 100 MiB$/);
    assert.match(textAt(52, 75, true)!, /verifying .* 2 s left$/);
  });

  it('shows the broadcast of weights that have been loaded', () => {
    const download = { kind: 'broadcast' as const, bytes: 2 ** 27, totalBytes: 2 ** 28 };
    const state = { ...starting, report: { ...report, loading: { tensors: 8, total: 8 }, download } };
    assert.match(progressLine(state, 100), /░ sending the state to the other ranks, 128 MiB of 256 MiB$/);
  });

  it('shows the export of the model', () => {
    const exporting = { ...report, step: 100, export: { bytes: 2 ** 34, totalBytes: 2 ** 35 } };
    const state: JobState = { ...starting, phase: 'Running', report: exporting };
    assert.equal(progressLine(state, 80), 'gpt2  ██████████░░░░░░░░░░ exporting the model, 16.0 GiB of 32.0 GiB');
    assert.equal(plainProgress(state), 'gpt2: exporting the model, 16.0 GiB of 32.0 GiB');
  });

  it('shows the elapsed time of the first step', () => {
    const state: JobState = { ...starting, phase: 'Running', report: { ...report, firstStepSeconds: 12 } };
    assert.equal(plainProgress(state), 'gpt2: step 0/100, first step running for 12 s');
  });

  it('shows the startup of an attempt that restarts', () => {
    const restarting: JobState = { ...starting, phase: 'Restarting', workers: 2, ready: 1 };
    assert.equal(progressLine(restarting, 80), 'gpt2  restarting, 1 of 2 workers ready');
    const download = { bytes: 2 ** 20, totalBytes: 2 ** 21, kind: 'checkpoint' } as const;
    const reading = { ...restarting, report: { ...report, download } };
    assert.equal(plainProgress(reading), 'gpt2: reading the checkpoint, 1.00 MiB of 2.00 MiB');
  });

  it('shows the elapsed time of the first, a periodic and the final validation', () => {
    for (const step of [0, 50, 100]) {
      const state: JobState = { ...starting, phase: 'Running', report: { ...report, step, validationSeconds: 40 } };
      assert.equal(plainProgress(state), `gpt2: step ${step}/100, validating for 40 s`);
    }
  });

  it("prints each count of executables once, from rank 0's report or else from the job's condition", () => {
    const condition = { type: 'Running', status: 'False', reason: 'Compiling', message: 'compiling, 3/6 executables' };
    const observed = {
      spec: { workers: { replicas: 2 }, training: { steps: 100 } },
      status: { phase: 'Starting', attempt: 1, conditions: [condition] },
    } as TrainingJob;
    const state = { ...starting, report: { ...report, compilation: { done: 3, cached: 0, total: 6, seconds: 41 } } };
    const linesOf = (each: JobState) => [
      ...observeJob(each, observed).events.flatMap((event) => eventLines(event, each)),
      ...[plainProgress(each) ?? []].flat(),
    ];
    for (const each of [state, starting]) assert.deepEqual(linesOf(each), ['gpt2: compiling, 3/6 executables']);
  });

  it('prints the checkpoint and the time to the first step once in each attempt', () => {
    const resumed = { ...report, resumedFrom: 'the checkpoint of step 40 (/a/step-40.safetensors)' };
    const stepped = { ...resumed, timeToFirstStep: { firstStep: 1.26, starting: 2, data: 0.01, compiling: 30.4 } };
    let state = starting;
    const lines = [resumed, resumed, stepped, stepped].flatMap((each) => {
      const { state: next, events } = observeReport(state, 'u', each);
      state = next;
      return events.flatMap((event) => eventLines(event, next));
    });
    assert.deepEqual(lines, [
      'gpt2: resumed from the checkpoint of step 40 (/a/step-40.safetensors)',
      'gpt2: first step after 34 s: starting 2 s, compiling 30 s, the step 1.3 s',
    ]);
  });
});

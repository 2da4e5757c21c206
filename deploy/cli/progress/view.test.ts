import assert from 'node:assert/strict';
import type { TrainingJob, TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { FinalReport, WorkerReport } from '@hayate/crds/worker-report.ts';
import { textOutput } from '../output.ts';
import { initialState, type JobState, lastRootCause, observeJob, observeReport } from './job-state.ts';
import { finishedEvent, type JobResult, nextSteps, reportLines } from './report.ts';
import { bar, eventLines, plainProgress, progressLine } from './view.ts';

const job = (status: TrainingJobStatus = {}): TrainingJob =>
  ({
    metadata: { name: 'mnist', namespace: 'default', uid: 'u1' },
    spec: { workers: { replicas: 4 }, training: { steps: 400, globalBatchSize: 256 } },
    status,
  }) as unknown as TrainingJob;

const report = (step: number, more: Partial<WorkerReport> = {}): WorkerReport => ({
  job: { uid: 'u1', attempt: 1 },
  step,
  totalSteps: 400,
  engine: 'wasm',
  ...more,
});

const running = observeJob(initialState(job()), job({ phase: 'Running', attempt: 1 })).state;

function halfway(): JobState {
  const first = observeReport(running, 'u1', report(100)).state;
  const fields = { loss: 0.2134, samplesPerSecond: 2567.4, stepSeconds: 0.1, exposedCommunicationSeconds: 0.0312 };
  return observeReport(first, 'u1', report(200, { ...fields, remainingSeconds: 20 })).state;
}

describe('progressLine', () => {
  it('shows bar, step, loss, throughput, remaining time and exposed communication', () => {
    assert.equal(
      progressLine(halfway(), 120),
      'mnist  ██████████░░░░░░░░░░  50 %  step 200/400  loss 0.213  2567 samples/s  20 s left  exposed comm 31.2 ms (31 %)',
    );
  });

  it('speaks neither of training nor of steps in an evaluation', () => {
    const evaluating = { ...running, totalSteps: 0 };
    const { state } = observeReport(evaluating, 'u1', report(0, { totalSteps: 0, validationSeconds: 4 }));
    assert.equal(progressLine(state, 80), 'mnist  validating for 4 s');
    const phase = { event: 'phase', job: 'mnist', phase: 'Running', attempt: 1, message: '' } as const;
    assert.deepEqual(eventLines(phase, state), ['mnist: evaluating on 4 workers']);
  });

  it('drops entire fields in a narrow terminal', () => {
    assert.equal(progressLine(halfway(), 60), 'mnist  ██████████░░░░░░░░░░  50 %  step 200/400  loss 0.213');
    assert.equal(progressLine(halfway(), 10), 'mnist  ██…');
  });

  it('shows the startup status before the first step', () => {
    const starting = observeJob(initialState(job()), job({ phase: 'Starting', attempt: 1 })).state;
    assert.equal(progressLine({ ...starting, ready: 3 }, 80), 'mnist  starting 4 workers, 3 ready');
    assert.equal(progressLine(running, 80), 'mnist  training begins');
  });

  it('logs once why workers are blocked, and shows it until they start', () => {
    const condition = {
      type: 'Running',
      status: 'False',
      reason: 'Waiting',
      message: 'w0 waits: no node',
      lastTransitionTime: '',
    };
    const waiting = job({ phase: 'Starting', attempt: 1, conditions: [condition as never] });
    const { state, events } = observeJob(initialState(job()), waiting);
    assert.ok(events.some((event) => eventLines(event, state).includes('mnist: w0 waits: no node')));
    assert.equal(progressLine(state, 80), 'mnist  w0 waits: no node');
    assert.deepEqual(observeJob(state, waiting).events, []);
    assert.equal(observeJob(state, job({ phase: 'Running', attempt: 1 })).state.blockedBy, undefined);
  });

  it('logs no progress before the phase is Running', () => {
    let written = '';
    const write = (text: string) => {
      written += text;
    };
    const output = textOutput({ isTerminal: false, write, columns: () => 80, now: () => 0, cwd: '/' } as never);
    const early = { ...running, report: report(12) };
    output.tick([{ ...early, phase: 'Starting' }]);
    assert.equal(written, '');
    output.tick([early]);
    assert.match(written, /step 12\/400/);
  });

  it('fills the bar in eighths of a cell', () => {
    assert.equal(bar(0), '░'.repeat(20));
    assert.equal(bar(1), '█'.repeat(20));
    assert.equal(bar(0.03), `▋${'░'.repeat(19)}`);
    assert.equal(bar(7), '█'.repeat(20));
  });

  it('has a plain-text form for logs', () => {
    assert.equal(
      plainProgress(halfway()),
      'mnist: step 200/400, loss 0.213, 2567 samples/s, 20 s left, exposed comm 31.2 ms (31 %)',
    );
  });
});

describe('observeReport', () => {
  it('ignores reports of another attempt, another job or an older step', () => {
    const state = halfway();
    for (const stale of [
      report(300, { job: { uid: 'u1', attempt: 2 } }),
      report(300, { job: { uid: 'u2', attempt: 1 } }),
      report(150),
    ]) {
      assert.deepEqual(observeReport(state, 'u1', stale), { state, events: [] });
    }
  });

  it('emits each step once', () => {
    const once = observeReport(running, 'u1', report(5, { loss: 1 }));
    assert.deepEqual(once.events, [{ event: 'progress', job: 'mnist', step: 5, totalSteps: 400, loss: 1 }]);
    assert.deepEqual(observeReport(once.state, 'u1', report(5, { loss: 1 })).events, []);
  });
});

describe('initial weights', () => {
  const messages = [
    'WARNING: only 1 of the 3 weights of the model come from base.json',
    'randomly initialized: a/bias, b/bias',
  ];

  it('are reported once, before the first step', () => {
    const first = report(0, { initialWeights: messages });
    const { state, events } = observeReport(running, 'u1', first);
    assert.deepEqual(eventLines(events[0]!, state), [`mnist: ${messages[0]}`, `  ${messages[1]}`]);
    assert.deepEqual(observeReport(state, 'u1', first).events, []);
  });

  it('appear in the final report, in full if they were not printed earlier', () => {
    const ranks = [rank(0, { initialWeights: messages })];
    const printed = { ...succeeded, initialWeights: messages };
    assert.match(reportLines(result({ ranks })).join('\n'), /start +WARNING: only 1 .*\n +randomly initialized/);
    assert.match(reportLines(result({ ranks, state: printed })).join('\n'), /start +WARNING: only 1 .*\n +validation/);
  });
});

describe('a validation', () => {
  it('is printed once, even after a restart', () => {
    const [first, second] = [100, 200].map((step) => ({ step, metrics: { loss: 20 / step, accuracy: 0.9 } }));
    const lines: string[] = [];
    let state = running;
    const receive = (step: number, more: Partial<WorkerReport>) => {
      const seen = observeReport(state, 'u1', report(step, more));
      lines.push(...seen.events.flatMap((each) => eventLines(each, seen.state)));
      state = seen.state;
    };
    receive(100, {});
    receive(100, { validation: first, best: first });
    receive(200, { validation: second, best: first });
    state = observeJob(state, job({ phase: 'Running', attempt: 2 })).state;
    receive(110, { job: { uid: 'u1', attempt: 2 }, validation: first, best: first });
    assert.deepEqual(lines, [
      'mnist: validation after step 100: loss 0.2, accuracy 90.0 %, the best so far',
      'mnist: validation after step 200: loss 0.1, accuracy 90.0 %',
    ]);
  });
});

describe('observeJob', () => {
  const failure = {
    attempt: 1,
    class: 'outOfMemory',
    rank: 2,
    pod: 'mnist-w2-a1',
    exitCode: 12,
    reason: 'OutOfMemory',
    message: 'conv1 needs 3 GiB more',
    step: 41,
    time: '2026-01-01T00:00:00Z',
  };

  it('reports a failure once, with advice, followed by the restart', () => {
    const { state, events } = observeJob(
      halfway(),
      job({ phase: 'Restarting', attempt: 1, failures: [failure], restarts: { counted: 1 } }),
    );
    assert.deepEqual(
      events.flatMap((h) => eventLines(h, state)),
      [
        'mnist: rank 2 failed in attempt 1 at step 41 (outOfMemory, exit code 12): ran out of device memory; set a lower memory.budget or training.microBatchSize, or use more workers',
        '  conv1 needs 3 GiB more',
        'mnist: restarting',
      ],
    );
    const later = observeJob(state, job({ phase: 'Running', attempt: 2, failures: [failure] }));
    assert.deepEqual(
      later.events.flatMap((h) => eventLines(h, later.state)),
      ['mnist: training on 4 workers (attempt 2)'],
    );
    assert.equal(later.state.report, undefined);
  });

  it('blames the root cause, not ranks that lost a peer', () => {
    const lost = { ...failure, class: 'peerLost', rank: 0, time: '2025-12-31T23:59:59Z' };
    assert.equal(lastRootCause([lost, failure, { ...failure, attempt: 0, rank: 3 }])?.rank, 2);
    assert.equal(lastRootCause([]), undefined);
  });
});

const rank = (number: number, more: Partial<FinalReport> = {}): FinalReport => ({
  rank: number,
  worldSize: 4,
  steps: 400,
  loss: 0.0719,
  validation: { step: 400, metrics: { loss: 0.0812, accuracy: 0.9787 } },
  weightsDigest: '13703473a104a46fcdbfc0dc',
  engine: 'wasm',
  device: 'cpu',
  precision: 'float32',
  seconds: 40,
  trained: { steps: 400, seconds: 40, dataSeconds: 0 },
  communication: {
    bytesByCollective: { 'one-shot': 37_958_451, 'two-shot': 0 },
    bucketsByCollective: { 'one-shot': 2, 'two-shot': 0 },
    exposedSeconds: 4 + number,
    reasons: ['bucket 0: one-shot, since it is small'],
  },
  memory: {
    predictedPeakBytes: 6_962_544,
    measuredPeakBytes: 6_962_544,
    withRecyclingBytes: 6_962_544,
    withoutRecyclingBytes: 18_664_652,
  },
  ...more,
});
const succeeded = observeJob(running, job({ phase: 'Succeeded', attempt: 1 })).state;
const result = (more: Partial<JobResult> = {}): JobResult => ({
  state: succeeded,
  seconds: 44.3,
  message: '',
  ranks: [0, 1, 2, 3].map((r) => rank(r)),
  unreadable: [],
  ...more,
});

describe('reportLines', () => {
  it('shows accuracy, weights, all-reduce traffic, exposed communication, memory and restarts', () => {
    assert.deepEqual(reportLines(result()), [
      'mnist finished in 44.3 s: 97.9 % accuracy on validation data',
      '',
      '  training    400 steps of 256 samples, 100 ms per step, last loss 0.0719 (engine wasm)',
      '  validation  loss 0.0812, accuracy 97.9 %',
      '  weights     13703473a104a46f, identical on all 4 ranks',
      '  all-reduce  one-shot 36.2 MiB in 2 buckets (rank 0)',
      '              17.5 ms exposed communication per step (17.5 % of the time); rank 3 waited longest',
      '  memory      6.64 MiB peak, exactly as planned',
      '  recycling   predicted peak: 6.64 MiB with memory recycling, 17.8 MiB without, if nothing is recomputed',
      '  restarts    none',
    ]);
  });

  it('shows the data of a job that finished before its progress was read', () => {
    const data = ['training data: 9 kept', 'validation data: 1 kept'];
    const ranks = [rank(0, { data })];
    assert.match(reportLines(result({ ranks })).join('\n'), /datasets +training data: 9 kept\n +validation data/);
    assert.doesNotMatch(reportLines(result({ ranks, state: { ...succeeded, data } })).join('\n'), /kept/);
  });

  it('quotes a completion before and after training, without control characters', () => {
    const completion = { prompt: 'Hi', before: ' \u001b[2J\u009b', after: 'Hello.\nBye.\n' };
    const text = reportLines(result({ ranks: [rank(0, { completion })] })).join('\n');
    assert.ok(
      text.includes('prompt      "Hi"\n  before      "\\u001b[2J\ufffd"\n  after       "Hello.\\nBye."\n'),
      text,
    );
  });

  it('compares the schedules', () => {
    const schedule = { order: 'Priority', prioritySeconds: 2, withoutOverlapSeconds: 3 } as const;
    const ranks = [rank(0, { communication: { ...rank(0).communication, schedule } })];
    assert.match(
      reportLines(result({ ranks })).join('\n'),
      /schedule +predicted step: 2\.00 s as planned, 3\.00 s without/,
    );
  });

  it('claims no saving of recycling unless the report has both peaks', () => {
    const memory = { predictedPeakBytes: 2048, measuredPeakBytes: 2048, withoutRecyclingBytes: 1024 };
    assert.doesNotMatch(reportLines(result({ ranks: [rank(0, { memory })] })).join('\n'), /recycling/);
  });

  it('flags diverged weights, missing reports and unplanned memory', () => {
    const differ = reportLines(result({ ranks: [rank(0), rank(1, { weightsDigest: 'ffff' })] })).join('\n');
    assert.match(differ, /weights {5}DIFFER between ranks: rank 0 13703473a104, rank 1 ffff/);
    const missing = reportLines(result({ ranks: [rank(0)] })).join('\n');
    assert.match(missing, /the same on 1 of 4 ranks; the others left no report/);
    const memory = { predictedPeakBytes: 1024, measuredPeakBytes: 2048, withoutRecyclingBytes: 4096 };
    assert.match(reportLines(result({ ranks: [rank(0, { memory })] })).join('\n'), /2\.00 KiB peak, planned 1\.00 KiB/);
  });

  it('tells an unreadable report from a missing one', () => {
    assert.match(reportLines(result({ ranks: [] })).join('\n'), /its workers left no report$/);
    const unreadable = ['cannot read 1.json: why', 'cannot read 2.json: why', 'cannot read 3.json: why'];
    for (const ranks of [[], [rank(0)]]) {
      const printed = reportLines(result({ ranks, unreadable })).join('\n');
      assert.match(printed, /reports +cannot read 1.json: why\n +2 other reports cannot be read either/);
      assert.doesNotMatch(printed, /left no report/);
    }
    assert.partialDeepStrictEqual(finishedEvent(result({ unreadable })), { unreadableReports: unreadable });
  });

  it('shows GPU memory and precision', () => {
    const memory = { predictedPeakBytes: 1000, measuredPeakBytes: 1000, withoutRecyclingBytes: 4096 };
    const onGpu = (number: number, devicePeakBytes: number) =>
      rank(number, { engine: 'xla', device: 'gpu', precision: 'tf32', memory: { ...memory, devicePeakBytes } });
    const printed = reportLines(result({ ranks: [onGpu(0, 1050), onGpu(1, 1100)] })).join('\n');
    assert.match(printed, /\(engine xla on a GPU, matmul precision TF32\)/);
    assert.match(printed, /1\.07 KiB in the GPU allocator, including workspaces: 10\.0 % above the plan/);
    assert.match(reportLines(result({ ranks: [onGpu(0, 900)] })).join(), /10\.0 % below the plan/);
    const { device, memory: largest } = finishedEvent(result({ ranks: [onGpu(0, 1050), onGpu(1, 1100)] })) as {
      device: string;
      memory: { devicePeakBytes: number };
    };
    assert.deepEqual([device, largest.devicePeakBytes], ['gpu', 1100]);
  });

  it('computes the step time from the last attempt, excluding startup', () => {
    const ranks = [0, 1, 2, 3].map((r) => rank(r, { trained: { steps: 100, seconds: 20, dataSeconds: 0 } }));
    const printed = reportLines(result({ ranks })).join('\n');
    assert.match(printed, /400 steps of 256 samples, 200 ms per step/);
    assert.match(printed, / {14}70\.0 ms exposed communication per step \(35\.0 % of the time\)/);
  });

  it('says nothing about communication if the last attempt has only validated', () => {
    const ranks = [0, 1].map((r) => rank(r, { trained: { steps: 0, seconds: 0, dataSeconds: 0 } }));
    assert.doesNotMatch(reportLines(result({ ranks })).join('\n'), /all-reduce|communication/);
  });

  it('shows the best step and the reason for early stopping', () => {
    const best = { step: 300, metrics: { loss: 0.0712, accuracy: 0.9791 } };
    const stoppedEarly = 'no lower loss on validation data since step 300';
    const state = { ...succeeded, totalSteps: 1000 };
    const printed = reportLines(result({ state, ranks: [rank(0, { best, stoppedEarly })] }));
    assert.deepEqual(printed.slice(3, 6), [
      '  validation  loss 0.0812, accuracy 97.9 %',
      '              best after step 300: loss 0.0712, accuracy 97.9 %',
      '  stopped     early, after 400 of 1,000 steps: no lower loss on validation data since step 300',
    ]);
  });

  it('does not call the model of step 0 the best', () => {
    const best = { step: 0, metrics: { loss: 0.05 } };
    const text = reportLines(result({ ranks: [rank(0, { best, model: '/models/mnist' })] })).join('\n');
    assert.match(text, /\n +before training: loss 0\.05\n/);
    assert.doesNotMatch(text, /best/);
  });

  it('says who caused the last restart', () => {
    const failure = {
      attempt: 1,
      class: 'killed',
      rank: 2,
      reason: 'Error',
      message: '',
      time: '2026-01-01T00:00:00Z',
    };
    const state = { ...succeeded, restarts: 1, failures: [failure] };
    assert.equal(reportLines(result({ state })).at(-1), '  restarts    1; last cause: rank 2 was killed by a signal');
  });

  it('says why a job failed', () => {
    const failed = { ...succeeded, phase: 'Failed' as const };
    assert.deepEqual(reportLines(result({ state: failed, message: 'gave up after 10 restarts', ranks: [] })), [
      'mnist failed after 44.3 s: gave up after 10 restarts',
    ]);
  });

  it('compares the last recorded step with its lower bound, and names the largest cause', () => {
    const printed = (causes: Record<string, number>) => {
      const communication = { ...rank(0).communication, limits: { stepLowerBoundSeconds: 0.1, causes } };
      return reportLines(result({ ranks: [rank(0, { communication }), rank(1)] })).join('\n');
    };
    assert.match(
      printed({ copies: 0.001, straggler: 0.018, other: 0.001 }),
      /waited longest\n +the last recorded step took 1\.20 times its lower bound; main cause: straggler rank/,
    );
    assert.match(printed({ other: 0.0005 }), /within 1 % of its lower bound/);
  });
});

describe('nextSteps', () => {
  it('offers to export the best model if that is not the last', () => {
    const printed = (bestStep: number) => {
      const validation = { step: 30, metrics: {} };
      const fineTuned = { isAdapter: true, isCausal: false };
      const ranks = result().ranks.map((rank) => ({
        ...rank,
        fineTuned,
        validation,
        best: { ...validation, step: bestStep },
      }));
      return nextSteps('run', 'runs/a', [result({ ranks })]).join('\n');
    };
    assert.match(printed(10), /npx hayate export mnist --merge --best\n.*of step 10/);
    assert.match(printed(0), /export mnist --merge\n.*training did not help/);
    assert.match(printed(30), /npx hayate export mnist --merge\n\n/);
  });

  it("points TensorBoard at the shared volume for run and at the run's volume for start", () => {
    const printed = (kind: 'start' | 'run') => nextSteps(kind, `.hayate/runs/${kind}-1`, []).join('\n');
    assert.match(printed('run'), /tensorboard --logdir \.hayate\/volume\/checkpoints\n/);
    assert.match(printed('start'), /tensorboard --logdir \.hayate\/runs\/start-1\/volume\/checkpoints\n/);
  });

  it('ends with the URL of the training report', () => {
    const tuned = (isAdapter: boolean, isCausal: boolean, directory: string) =>
      nextSteps(
        'run',
        directory,
        [result({ ranks: [rank(0, { fineTuned: { isAdapter, isCausal } })] })],
        directory.startsWith('.hayate'),
      ).slice(0, 3);
    assert.deepEqual(tuned(true, true, '.hayate/runs/1'), [
      'To export and serve mnist',
      '  npx hayate export mnist --merge',
      '  vllm serve ./mnist --served-model-name mnist',
    ]);
    assert.deepEqual(tuned(false, false, 'a b/runs/1'), ['To export mnist', "  npx hayate export 'a b/runs/1'", '']);
    const left = result({ ranks: [rank(0, { model: '/runs/a b/models/default/mnist' }), rank(1)] });
    assert.equal(nextSteps('run', 'runs/a b', [left]).at(-1), '  file:///runs/a%20b/models/default/mnist/index.html');
    assert.ok(!nextSteps('run', 'runs/a b', [result()]).join('\n').includes('file:'));
  });
});

describe('finishedEvent', () => {
  it('has the fields that benchmarks read, with maxima over ranks', () => {
    assert.deepEqual(finishedEvent(result()), {
      event: 'finished',
      job: 'mnist',
      namespace: 'default',
      phase: 'Succeeded',
      message: '',
      seconds: 44.3,
      steps: 400,
      initialWeights: null,
      data: null,
      loss: 0.0719,
      accuracy: 0.9787,
      validation: { step: 400, metrics: { loss: 0.0812, accuracy: 0.9787 } },
      best: null,
      completion: null,
      stoppedEarly: null,
      ranks: [0, 1, 2, 3].map((r) => ({ rank: r, weightsDigest: '13703473a104a46fcdbfc0dc' })),
      communication: {
        slowdown: null,
        bytesByCollective: { 'one-shot': 37_958_451, 'two-shot': 0 },
        bucketsByCollective: { 'one-shot': 2, 'two-shot': 0 },
        exposedSeconds: 7,
        network: null,
        networkBytes: null,
        reasons: ['bucket 0: one-shot, since it is small'],
        schedule: null,
      },
      memory: {
        predictedPeakBytes: 6_962_544,
        measuredPeakBytes: 6_962_544,
        withRecyclingBytes: 6_962_544,
        withoutRecyclingBytes: 18_664_652,
        devicePeakBytes: null,
        host: null,
      },
      warnings: [],
      restarts: 0,
      engine: 'wasm',
      device: 'cpu',
      precision: 'float32',
    });
  });
});

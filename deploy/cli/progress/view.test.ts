import assert from 'node:assert/strict';
import type { TrainingJob, TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { WorkerReport } from '@hayate/crds/worker-report.ts';
import { textOutput } from '../output.ts';
import { initialState, type JobState, lastRootCause, observeJob, observeReport } from './job-state.ts';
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
    const output = textOutput({ isTerminal: false, write, columns: () => 80, now: () => 0, cwd: '/' } as never, {
      jobCount: 1,
    });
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

  it('says nothing about communication with one rank', () => {
    const { state } = observeReport(running, 'u1', report(1, { stepSeconds: 1, exposedCommunicationSeconds: 0 }));
    assert.equal(plainProgress(state), 'mnist: step 1/400');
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

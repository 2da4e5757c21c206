import assert from 'node:assert/strict';
import { type Terminal, textOutput } from './output.ts';
import { rank, result, succeeded } from './testing/job-results.ts';

const data = ['training data: 9 kept', 'validation data: 1 kept'];
const warning = { reason: 'DataWarning', message: '3 of 12 rows were cut' };

function open(jobCount: number, isVerbose = false) {
  const clock = { nowMs: 0 };
  const lines: string[] = [];
  const write = (text: string) => void lines.push(...text.replace(/\n$/, '').split('\n'));
  const terminal = { isTerminal: false, write, columns: () => 80, now: () => clock.nowMs, cwd: '/' } as Terminal;
  return { clock, lines, output: textOutput(terminal, { jobCount, isVerbose }) };
}

/** Runs three jobs that share their data and a warning, and that validate every second. */
function sweep(seconds: number, isVerbose = false): string[] {
  const { clock, lines, output } = open(3, isVerbose);
  const states = ['a', 'b', 'c'].map((name) => ({ ...succeeded, name }));
  for (const state of states) output.event({ event: 'warning', job: state.name, ...warning }, state);
  for (let step = 1; step <= seconds; step++, clock.nowMs += 1000) {
    const validation = { event: 'validation', step, metrics: { loss: 1 }, isBest: false } as const;
    for (const state of states) output.event({ ...validation, job: state.name }, state);
    const report = { job: { uid: 'u', attempt: 1 }, step, totalSteps: 400, engine: 'wasm' };
    output.tick(states.map((state) => ({ ...state, phase: 'Running', report })));
  }
  const ranks = [rank(0, { worldSize: 1, data, warnings: [warning] })];
  for (const state of states) output.finished(result({ state, ranks }), []);
  return lines;
}

const countOf = (lines: readonly string[], text: string) => lines.filter((line) => line.includes(text)).length;

describe('the text output', () => {
  it('prints the data and the initial weights of a job that finished before its progress was read', () => {
    const ranks = [rank(0, { data, initialWeights: ['all 3 weights come from base.json'] })];
    const printed = (state: typeof succeeded) => {
      const { lines, output } = open(1);
      output.finished(result({ state, ranks }), []);
      return lines.slice(0, lines.indexOf(''));
    };
    assert.deepEqual(
      printed(succeeded),
      ['all 3 weights come from base.json', ...data].map((text) => `mnist: ${text}`),
    );
    assert.deepEqual(printed({ ...succeeded, data, initialWeights: [] }), []);
  });

  it('gives what several jobs share once, and points each summary at the warning', () => {
    const lines = sweep(20);
    assert.deepEqual(
      [warning.message, data[0]!].map((text) => countOf(lines, text)),
      [1, 1],
    );
    assert.equal(countOf(lines, 'warning     as printed above for a'), 3);
  });

  it('pipes the progress and the validations of several jobs only every 30 s, unless it is verbose', () => {
    const counts = (lines: string[]) => ['b: step', 'b: validation after'].map((text) => countOf(lines, text));
    assert.deepEqual(counts(sweep(20)), [0, 0]);
    assert.deepEqual(counts(sweep(70)), [2, 2]);
    assert.deepEqual(counts(sweep(20, true)), [10, 20]);
  });
});

import assert from 'node:assert/strict';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import type { FinalReport } from '@hayate/crds/worker-report.ts';
import * as fc from 'fast-check';
import type { Manifest } from '../manifest.ts';
import { type ComparedJob, withComparison, withResults } from './comparison.ts';
import type { JobResult } from './report.ts';

const at = (step: number, loss: number, accuracy: number) => ({ step, metrics: { loss, accuracy } });

/** A job without a report has failed. */
function job(name: string, parameters: object, report?: Partial<FinalReport>, spec: object = {}): ComparedJob {
  const training = { program: { builtin: 'text-classification' }, parameters, globalBatchSize: 8, epochs: 2 };
  const state = { name, namespace: 'default', phase: report === undefined ? 'Failed' : 'Succeeded' };
  return {
    spec: { workers: { replicas: 1 }, training, ...spec } as TrainingJob['spec'],
    result: { state, ranks: report === undefined ? [] : [report] } as JobResult,
  };
}

const tableOf = (...jobs: ComparedJob[]) => withComparison([], jobs, '/home/a');
const cellsOf = (line = '') => line.trim().split(/ {2,}/);

describe('withComparison', () => {
  it('shows the settings that differ, and the best metrics of a trained model', () => {
    const data = '/home/a/tickets.jsonl';
    const jobs = [
      job('slow', { data, learningRate: 3e-5 }, { validation: at(20, 0.9, 0.7), best: at(20, 0.9, 0.7) }),
      job('good', { data }, { validation: at(15, 0.4, 0.8), best: at(10, 0.25, 0.95), stoppedEarly: 'no gain' }),
      job('fast', { data, learningRate: 0.03 }, { validation: at(20, 1.5, 0.3), best: at(0, 1.1, 0.35) }),
      job('wild', { data, learningRate: 30 }),
    ];
    assert.deepEqual(withComparison(['Hints'], jobs, '/home/a'), [
      'Hints',
      '',
      'The jobs, each at its best validation',
      '   job  learningRate  step  loss  accuracy',
      '  slow       0.00003    20   0.9    70.0 %',
      '  good             -    10  0.25    95.0 %  stopped early',
      '  fast          0.03    20   1.5    30.0 %  training did not help',
      '  wild            30     -     -         -  failed',
    ]);
  });

  it('adds nothing for one job', () => {
    assert.deepEqual(withComparison(['Hints'], [job('a', {}, {})], '/'), ['Hints']);
  });

  it('counts neither a stated default nor the order of the jobs as a difference', () => {
    const stated = { memory: { sharding: 'Auto' }, dependsOn: [{ name: 'a' }] };
    assert.deepEqual(tableOf(job('a', {}, {}), job('b', {}, {}, stated)), ['The jobs', '  job', '    a', '    b']);
  });

  it('tells an empty map from an absent one, and names nested settings', () => {
    const [empty, ranked] = [job('a', { lora: {} }, {}), job('b', { lora: { rank: 4 } }, {})];
    assert.deepEqual(cellsOf(tableOf(empty, ranked)[1]), ['job', 'lora.rank']);
    assert.deepEqual(
      tableOf(empty, job('c', {}, {}))
        .slice(1)
        .map(cellsOf),
      [
        ['job', 'lora'],
        ['a', '{}'],
        ['c', '-'],
      ],
    );
  });

  it('shows no value of a pod template, and no password of a URL', () => {
    const withToken = (value: string) => ({
      workers: { replicas: 1, template: { spec: { containers: [{ name: 'worker', env: [{ name: 'T', value }] }] } } },
    });
    const text = tableOf(
      job('a', { data: 'https://me:secret@host/a' }, {}, withToken('secret1')),
      job('b', { data: '/home/a/b.csv' }, {}, withToken('secret2')),
    ).join('\n');
    assert.doesNotMatch(text, /secret/);
    assert.match(text, / b\.csv\n {2}They also differ in workers\.template\.$/);
  });

  it('lists the settings that get no column', () => {
    const all = (value: number) => Object.fromEntries('abcdefg'.split('').map((name) => [name, value]));
    const lines = tableOf(job('x', all(1), {}), job('y', all(2), {}));
    assert.deepEqual(cellsOf(lines[1]), ['job', 'a', 'b', 'c', 'd', 'e']);
    assert.equal(lines.at(-1), '  They also differ in training.parameters.f, training.parameters.g.');
  });

  it('keeps two long values apart, each within one short line', () => {
    const part = fc.string({ unit: fc.constantFrom('a', 'b', '\n'), maxLength: 80, size: 'max' });
    fc.assert(
      fc.property(part, part, (start, end) => {
        const lines = tableOf(job('a', { x: `${start}1${end}` }, {}), job('a', { x: `${start}2${end}` }, {}));
        assert.notEqual(lines[2], lines[3]);
        for (const line of lines) assert.match(line, /^.{1,41}$/);
      }),
    );
  });
});

describe('withResults', () => {
  it('keeps the order of the manifests, finds generated names, and leaves out unfinished jobs', () => {
    const jobs = [1, 2, 3].map((rank) => job(`tune-${rank}`, { rank }, {}));
    const manifests = jobs.map(({ spec }) => ({ name: 'tune-…', object: { spec } }) as Manifest);
    const created = jobs.map(({ result }) => ({ metadata: result.state }) as unknown as TrainingJob);
    assert.deepEqual(withResults(manifests, created, [jobs[2]!.result, jobs[0]!.result]), [jobs[0], jobs[2]]);
  });
});

import assert from 'node:assert/strict';
import type { Phase } from '@hayate/crds/trainingjob.ts';
import { nextSteps } from './submit.ts';

const access = { context: 'lab' };
const job = (name: string, fields: object = {}) =>
  ({ metadata: { name, namespace: 'team' }, spec: {}, ...fields }) as never;
const ended = (name: string, phase: Phase, isModelPersistent: boolean) =>
  ({ state: { name, namespace: 'team', phase, isModelPersistent } }) as never;

describe('nextSteps of hayate submit', () => {
  it('shows how to follow running jobs, but not finished ones', () => {
    const text = nextSteps(
      [job('done'), job('deleted'), job('long')],
      [ended('done', 'Succeeded', true), ended('deleted', 'Failed', true)],
      access,
    ).join('\n');
    assert.match(text, /long keeps running on the cluster/);
    assert.doesNotMatch(text, /(done|deleted) keeps running/);
    assert.match(text, /npx hayate export done --context lab --namespace team/);
  });

  it('does not say that a suspended or refused job keeps running', () => {
    const paused = job('paused', { spec: { suspend: true } });
    const refused = job('refused', { status: { conditions: [{ type: 'Accepted', status: 'False' }] } });
    const text = nextSteps([paused, refused], [], access).join('\n');
    assert.match(text, /^paused stays suspended until .*^refused stays on the cluster, but the operator refuses/ms);
    assert.doesNotMatch(text, /keeps running/);
  });

  it('does not advise repeating a command that would start a second job', () => {
    const text = nextSteps([job('run-x7k2p')], [], access, true).join('\n');
    assert.match(text, /follow it +kubectl --context lab --namespace team get trainingjob run-x7k2p --watch/);
    assert.doesNotMatch(text, /same command again/);
    assert.match(nextSteps([job('named')], [], access, false).join('\n'), /run the same command again/);
  });

  it('shows how to fetch the results of an evaluation, unless they were lost with its pod', () => {
    const ranks = [{ steps: 0, privatePage: '/volume/report.html' }] as never;
    const results = [ended('a', 'Succeeded', true), ended('b', 'Succeeded', false)].map(({ state }) => ({
      state,
      ranks,
    }));
    assert.deepEqual(nextSteps([job('a'), job('b')], results, access), [
      'To download the private report and the results of the rows:',
      '  npx hayate results a --context lab --namespace team',
    ]);
  });

  it('shows an export command for each persisted model', () => {
    const results = [ended('a', 'Succeeded', true), ended('b', 'Succeeded', true), ended('c', 'Succeeded', false)];
    assert.deepEqual(nextSteps([job('a'), job('b'), job('c')], results, access), [
      'To download the model and its training report:',
      '  npx hayate export a --context lab --namespace team',
      '  npx hayate export b --context lab --namespace team',
    ]);
  });
});

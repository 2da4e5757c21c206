import assert from 'node:assert/strict';
import type { Phase } from '@hayate/crds/trainingjob.ts';
import { nextSteps } from './next-steps.ts';

const access = { context: 'lab' };
const job = (name: string) => ({ metadata: { name, namespace: 'team' } }) as never;
const ended = (name: string, phase: Phase, keepsModel: boolean) =>
  ({ state: { name, namespace: 'team', phase, keepsModel } }) as never;

describe('the last words of hayate submit', () => {
  it('are how to follow the jobs that go on, and not those that have ended', () => {
    const text = nextSteps(
      [job('done'), job('deleted'), job('long')],
      [ended('done', 'Succeeded', true), ended('deleted', 'Failed', true)],
      access,
    ).join('\n');
    assert.match(text, /long goes on without this terminal/);
    assert.doesNotMatch(text, /(done|deleted) goes on/);
    assert.match(text, /npx hayate export done --context lab --namespace team/);
  });

  it('name the command for each model that can be downloaded, and none for a model that is lost', () => {
    const results = [ended('a', 'Succeeded', true), ended('b', 'Succeeded', true), ended('c', 'Succeeded', false)];
    assert.deepEqual(nextSteps([job('a'), job('b'), job('c')], results, access), [
      'To download the model, and a page that shows how it was trained:',
      '  npx hayate export a --context lab --namespace team',
      '  npx hayate export b --context lab --namespace team',
    ]);
  });
});

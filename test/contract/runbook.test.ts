import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { conditionReasons, podFailureReasons } from '@hayate/operator/trainingjob/reasons.ts';
import { failureReasons } from '@hayate/worker/errors/termination.ts';

const runbook = readFileSync(new URL('../../docs/guides/runbook.md', import.meta.url), 'utf8');

/** The reasons that have an entry from the heading `first` up to the heading `end`, sorted. */
function reasonsBetween(first: string, end?: string): string[] | undefined {
  const section = runbook.slice(runbook.indexOf(`\n${first}\n`), end ? runbook.indexOf(`\n${end}\n`) : undefined);
  const entries = section.match(/^- (`\w+`,\s+)*`\w+`:/gm);
  return entries?.flatMap((entry) => entry.match(/\w+/g) ?? []).sort();
}

describe('the runbook', () => {
  it('has exactly one entry for every condition reason', () => {
    assert.deepEqual(reasonsBetween('## Condition reasons'), conditionReasons.toSorted());
  });

  it('has exactly one entry for every failure reason of a worker', () => {
    assert.deepEqual(reasonsBetween('## Failure reasons', '### Pods and nodes'), failureReasons.toSorted());
  });

  it('has exactly one entry for every failure reason of the operator', () => {
    assert.deepEqual(reasonsBetween('### Pods and nodes', '## Condition reasons'), podFailureReasons.toSorted());
  });
});

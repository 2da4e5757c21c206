import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { conditionReasons } from '@hayate/operator/trainingjob/reasons.ts';

describe('the runbook', () => {
  it('has exactly one entry for every condition reason', () => {
    const runbook = readFileSync(new URL('../../docs/guides/runbook.md', import.meta.url), 'utf8');
    const section = runbook.slice(runbook.indexOf('\n## Condition reasons\n'));
    const reasons = section.match(/^- (`\w+`,\s+)*`\w+`:/gm)?.flatMap((entry) => entry.match(/\w+/g) ?? []);
    assert.deepEqual(reasons?.toSorted(), conditionReasons.toSorted());
  });
});

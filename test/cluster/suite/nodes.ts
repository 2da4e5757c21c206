import assert from 'node:assert/strict';
import { scenarios } from '../nodes/scenarios.ts';
import { openSite } from '../nodes/site.ts';
import { runScenarios } from '../nodes/trial.ts';

describe('Jobs on several real nodes', () => {
  // They mostly wait for Kubernetes' timeouts, so they run at the same time. nodes.test.ts runs all scenarios.
  it('survive a node that is powered off while it trains or pulls', async () => {
    await using site = await openSite();
    const { off, 'off-pulling-no-spare': pulling } = scenarios;
    const failures: string[] = [];
    await runScenarios(site, { off, pulling }, 2, ({ name, error, history }) => {
      if (error !== undefined) failures.push([`${name} failed: ${error}`, ...history].join('\n'));
    });
    assert.equal(failures.join('\n\n'), '');
  });
});

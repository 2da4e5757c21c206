import assert from 'node:assert/strict';
import { isExtraDue } from './extra-checkpoint.ts';

describe('an extra checkpoint', () => {
  const plan = { intervalSeconds: 600, costSeconds: 100 };

  it('is due after its interval', () => {
    assert.ok(!isExtraDue(plan, { sinceCheckpointSeconds: 599, untilRegularSeconds: 1200 }));
    assert.ok(isExtraDue(plan, { sinceCheckpointSeconds: 600, untilRegularSeconds: 1200 }));
  });

  it('is left out if a regular one would have to wait for its write', () => {
    assert.ok(!isExtraDue(plan, { sinceCheckpointSeconds: 600, untilRegularSeconds: 100 }));
  });
});

import assert from 'node:assert/strict';
import { Outages } from './outages.ts';

describe('the outages that a rank reports', () => {
  let nowMs: number;
  let outages: Outages;
  beforeEach(() => {
    nowMs = 0;
    outages = new Outages(() => nowMs);
  });

  it('end with an answer, or once nothing retries any more', () => {
    outages.record('DNS', 'EAI_AGAIN');
    outages.record('Storage', 'ETIMEDOUT');
    assert.deepEqual(outages.report(), { outage: { service: 'DNS', message: 'EAI_AGAIN' } });
    outages.record('DNS', undefined);
    assert.equal(outages.report().outage?.service, 'Storage');
    nowMs += 60_000;
    assert.deepEqual(outages.report(), {});
  });
});

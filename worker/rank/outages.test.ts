import assert from 'node:assert/strict';
import { setImmediate } from 'node:timers/promises';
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

  it('include a try of the storage, but only while the polls ask for it', async () => {
    let tries = 0;
    const poll = async (afterMs: number, isAsked = true) => {
      nowMs += afterMs;
      const { reachesStorage } = outages.report(isAsked ? async () => ++tries === 1 : undefined);
      await setImmediate();
      return { reachesStorage, tries };
    };
    assert.deepEqual(await poll(0), { reachesStorage: undefined, tries: 0 });
    assert.deepEqual(await poll(10_000), { reachesStorage: undefined, tries: 1 });
    assert.deepEqual(await poll(5000), { reachesStorage: true, tries: 1 });
    await poll(5000);
    assert.deepEqual(await poll(5000), { reachesStorage: false, tries: 2 });
    assert.deepEqual(await poll(30_000, false), { reachesStorage: undefined, tries: 2 });
    assert.deepEqual(await poll(600_000), { reachesStorage: undefined, tries: 2 });
  });
});

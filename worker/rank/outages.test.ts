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
    assert.deepEqual(outages.report(undefined), { outage: { service: 'DNS', message: 'EAI_AGAIN' } });
    outages.record('DNS', undefined);
    assert.equal(outages.report(undefined).outage?.service, 'Storage');
    nowMs += 60_000;
    assert.deepEqual(outages.report(undefined), {});
  });

  it('have a probe of the storage only while the polls continue', async () => {
    let probes = 0;
    const poll = async (afterMs: number) => {
      nowMs += afterMs;
      const { reachesStorage } = outages.report(async () => ++probes > 0);
      await setImmediate();
      return [reachesStorage, probes];
    };
    assert.deepEqual(await poll(0), [undefined, 0]);
    assert.deepEqual(await poll(10_000), [undefined, 1]);
    assert.deepEqual(await poll(5000), [true, 1]);
    assert.deepEqual(await poll(600_000), [undefined, 1]);
  });
});

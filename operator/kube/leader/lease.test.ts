import assert from 'node:assert/strict';
import { decide, type Lease, microTime } from './lease.ts';

const held = (spec: NonNullable<Lease['spec']>, resourceVersion = '1'): Lease => ({
  metadata: { name: 'l', resourceVersion },
  spec,
});
const at = (monotonicMs: number) => ({ identity: 'me', durationSeconds: 15, nowMs: 0, monotonicMs });

describe('decide', () => {
  it('acquires a lease that is missing, released or expired', () => {
    assert.equal(decide(undefined, undefined, at(0)).spec?.leaseTransitions, 0);
    assert.equal(decide(held({ holderIdentity: '', leaseTransitions: 4 }), undefined, at(0)).spec?.leaseTransitions, 5);
    const lease = held({ holderIdentity: 'other', leaseDurationSeconds: 15 });
    const first = decide(lease, undefined, at(1000));
    assert.equal(first.spec, undefined);
    assert.equal(decide(lease, first.seen, at(15_999)).spec, undefined);
    assert.equal(decide(lease, first.seen, at(16_000)).spec?.holderIdentity, 'me');
  });

  it("measures expiry from the last observed renewal and ignores the lease's timestamps", () => {
    const lease = (version: string) =>
      held({ holderIdentity: 'other', leaseDurationSeconds: 15, renewTime: microTime(0) }, version);
    const first = decide(lease('1'), undefined, at(0));
    const renewed = decide(lease('2'), first.seen, at(14_000));
    assert.equal(decide(lease('2'), renewed.seen, at(28_000)).spec, undefined);
  });

  it('preserves acquireTime on renewal', () => {
    const lease = held({ holderIdentity: 'me', acquireTime: 'then', leaseTransitions: 3 });
    const { spec } = decide(lease, undefined, { ...at(0), nowMs: Date.UTC(2026, 0, 1) });
    assert.deepEqual([spec?.acquireTime, spec?.renewTime], ['then', '2026-01-01T00:00:00.000000Z']);
    assert.equal(spec?.leaseTransitions, 3);
  });

  it("waits for expiry if another replica's lease is deleted", () => {
    const { seen } = decide(held({ holderIdentity: 'other', leaseDurationSeconds: 15 }), undefined, at(0));
    assert.equal(decide(undefined, seen, at(5000)).spec, undefined);
    assert.equal(decide(undefined, seen, at(15_000)).spec?.holderIdentity, 'me');
  });
});

import assert from 'node:assert/strict';
import type { KubeClient } from './kube/client.ts';
import { ManualClock } from './kube/testing/manual-clock.ts';
import { leaseMetadata, OtherReleases } from './other-releases.ts';

/** A cluster-wide operator that sees one lease, in the namespace `tenant`, which is never renewed. */
function seeing(watched: string | undefined) {
  const metadata = { name: 'lease', namespace: 'tenant', resourceVersion: '1', ...leaseMetadata(watched) };
  const lease = { metadata, spec: { holderIdentity: 'someone', leaseDurationSeconds: 2 ** 31 - 1 } };
  const client = { list: () => Promise.resolve({ items: [lease] }) } as unknown as KubeClient;
  const clock = new ManualClock();
  return { clock, releases: new OtherReleases({ client, clock, namespace: undefined, ownLease: 'system/own' }) };
}

describe("a tenant's lease", () => {
  it('can claim its own namespace, but no other', async () => {
    for (const watched of ['tenant', 'victim']) {
      const { releases } = seeing(watched);
      await releases.refresh();
      assert.equal(releases.manages(watched), watched === 'tenant');
    }
  });

  it('counts for a minute, whatever duration it claims', async () => {
    const { releases, clock } = seeing(undefined);
    await releases.refresh();
    assert.equal(releases.conflictingLease, 'tenant/lease');
    clock.advance(60_000);
    await releases.refresh();
    assert.equal(releases.conflictingLease, undefined);
  });
});

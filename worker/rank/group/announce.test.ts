import assert from 'node:assert/strict';
import type { Reachability } from '@hayate/crds/worker-report.ts';
import { credentials } from '../../../test/security/credentials.ts';
import type { Address } from '../../communication/transport/connector.ts';
import { type ControlPort, openControlPort } from '../../membership/control-port.ts';
import { Announcements } from '../../membership/recovery/announcements.ts';
import { RecoveryPeer, serveRecovery } from '../../membership/recovery/service.ts';
import { announce } from './announce.ts';

describe('announcing an attempt', () => {
  const known = { jobUid: 'job', groupAttempt: 2, attempt: 3, rank: 1, rank0: '10.0.0.1:1' };
  const host = '127.0.0.1';
  const resolve = async (peer: Address) => peer;
  let control: ControlPort;
  let survivor: Announcements;
  beforeEach(async () => {
    [control, survivor] = [await openControlPort({ host, port: 0 }, credentials), new Announcements(known)];
    serveRecovery(control.server, { announcements: survivor, executables: new Map(), snapshotChunks: () => [] });
  });
  afterEach(() => control.close(0));

  it('is accepted only for a higher attempt of the same job and group', async () => {
    const peer = new RecoveryPeer(`${host}:${control.port}`, credentials);
    const next = { ...known, attempt: 4, rank0: '10.0.0.2:1' };
    for (const change of [{ attempt: 2 }, { attempt: 3 }, { groupAttempt: 4 }, { jobUid: 'other' }])
      assert.deepEqual(await peer.announce({ ...next, ...change }), known);
    assert.deepEqual(await peer.announce(next), next);
  });

  it('reports whom it reaches while a peer does not answer, and nothing once that peer has joined', async () => {
    const reports: (Reachability | undefined)[] = [];
    const expected = { reached: [`${host}:${control.port}`], unreached: [`${host}:1`] };
    const isReported = () => reports.some((each) => each?.reached.length === 1);
    const announcer = { credentials, announcements: new Announcements(known), own: known, coordinator: undefined };
    const peers = [control.port, 1].map((port) => ({ host, port }));
    const onReachability = (each: Reachability | undefined) => void reports.push(each);
    await announce({ ...announcer, resolve, onReachability }, peers, AbortSignal.timeout(20_000), () => !isReported());
    assert.deepEqual([reports.findLast(Boolean), reports.at(-1)], [expected, undefined]);
  });

  it('passes the address of a new rank 0 to another replacement through a survivor', async () => {
    const start = async (rank: number, coordinator?: Address) => {
      const own = { ...known, attempt: 4, rank, rank0: undefined };
      const announcements = new Announcements(own);
      const announcer = { credentials, announcements, own, coordinator, resolve, onReachability: () => {} };
      await announce(announcer, [{ host, port: control.port }], AbortSignal.timeout(20_000));
      return announcements.latest.rank0;
    };
    const other = start(2);
    await survivor.waitFor(({ attempt }) => attempt === 4, AbortSignal.timeout(20_000));
    await start(0, { host: '0.0.0.0', port: 7 });
    assert.equal(await other, '127.0.0.1:7');
  });
});

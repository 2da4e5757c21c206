import assert from 'node:assert/strict';
import { credentials } from '../../test/security/credentials.ts';
import { mergeConstants } from '../communication/calibrate.ts';
import { grpcLink } from './dial.ts';
import type { Warning } from './generated/control.ts';
import { protocolVersion } from './quorum.ts';
import { listenAsRank0 } from './testing/listen.ts';

describe('Coordinator', () => {
  it("passes on a member's warning", async () => {
    const received = Promise.withResolvers<Warning>();
    const job = { jobUid: 'job', attempt: 1, worldSize: 2 };
    const coordinator = await listenAsRank0({
      group: { ...job, startDeadlineMs: 1, startupMs: 1, heartbeatTimeoutMs: 1, mergeConstants },
      heartbeatMs: 60_000,
      helloMs: 60_000,
      clock: () => 0,
      stopStep: () => 0,
      decide: (step, metrics) => ({ step, metrics, isBest: false }),
      onWarning: received.resolve,
    });
    const link = grpcLink(`127.0.0.1:${coordinator.port}`, credentials, {
      onMessage: () => {},
      onClosed: received.reject,
    });
    try {
      const warning = { reason: 'SocketFallback', message: 'rank 1 uses sockets' };
      link.send({ $case: 'hello', value: { ...job, protocolVersion, rank: 1 } });
      link.send({ $case: 'warning', value: warning });
      assert.deepEqual(await received.promise, warning);
    } finally {
      link.close();
      await coordinator.shutDown(0);
    }
  });
});

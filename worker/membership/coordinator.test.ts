import assert from 'node:assert/strict';
import { credentials } from '../../test/security/credentials.ts';
import { mergeConstants } from '../communication/calibrate.ts';
import { grpcLink } from './dial.ts';
import type { Abort, Warning } from './generated/control.ts';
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

  it('blames the rank for which the others wait in an all-gather at the startup deadline', async () => {
    const aborted = Promise.withResolvers<Abort>();
    const job = { jobUid: 'job', attempt: 1, worldSize: 3 };
    let nowMs = 0;
    const coordinator = await listenAsRank0({
      group: { ...job, startDeadlineMs: 1000, startupMs: 1000, heartbeatTimeoutMs: 60_000, mergeConstants },
      heartbeatMs: 1,
      helloMs: 60_000,
      clock: () => nowMs,
      stopStep: () => 0,
      decide: (step, metrics) => ({ step, metrics, isBest: false }),
    });
    try {
      for (const rank of [0, 1, 2]) {
        const { receive } = coordinator.accept({
          send: (message) => void (message.$case === 'abort' && aborted.resolve(message.value)),
          close: () => {},
        });
        receive({ $case: 'hello', value: { ...job, protocolVersion, rank } });
        if (rank < 2) receive({ $case: 'gather', value: { channel: 'layout', values: [''] } });
      }
      nowMs = 1001;
      const { blamedRank, message } = await aborted.promise;
      assert.match(message, /^rank 2 had not built the training program after 1 s/);
      assert.equal(blamedRank, 2);
    } finally {
      await coordinator.shutDown(0);
    }
  });
});

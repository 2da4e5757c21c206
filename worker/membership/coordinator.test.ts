import assert from 'node:assert/strict';
import { credentials } from '../../test/security/credentials.ts';
import { mergeConstants } from '../communication/calibrate.ts';
import type { CoordinatorMessage } from './channel.ts';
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

  it('extends the startup deadline while any rank progresses, and names the one that stalls', async () => {
    const job = { jobUid: 'job', attempt: 1, worldSize: 3 };
    let nowMs = 0;
    let onMessage: (message: CoordinatorMessage) => void = () => {};
    const nextMessage = () => new Promise<CoordinatorMessage>((resolve) => (onMessage = resolve));
    const coordinator = await listenAsRank0({
      group: { ...job, startDeadlineMs: 1000, startupMs: 1000, heartbeatTimeoutMs: 60_000, mergeConstants },
      heartbeatMs: 1,
      helloMs: 60_000,
      clock: () => nowMs,
      decide: (step, metrics) => ({ step, metrics, isBest: false }),
    });
    try {
      const ends = [0, 1, 2].map((rank) => {
        const end = coordinator.accept({ send: (message) => onMessage(message), close: () => {} });
        end.receive({ $case: 'hello', value: { ...job, protocolVersion, rank } });
        return end;
      });
      const beat = (advancesOfLast: number) =>
        ['compiling', 'planning', 'data'].forEach((phase, rank) => {
          const startup = { phase, advances: rank === 2 ? advancesOfLast : 0 };
          ends[rank]!.receive({ $case: 'heartbeat', value: { step: 0, losses: [], startup } });
        });
      for (const advances of [1, 2, 3, 4]) {
        beat(advances);
        nowMs += 900;
        assert.equal((await nextMessage()).$case, 'heartbeat');
        assert.deepEqual(coordinator.startup, { advances, slowestRank: 2, phase: 'data' });
      }
      beat(4);
      nowMs += 101;
      const { blamedRank, message } = (await nextMessage()).value as Abort;
      assert.match(message, /\(limits\.startupSeconds\); rank 2 is the slowest \(reading the data\)$/);
      assert.equal(blamedRank, 2);
    } finally {
      await coordinator.shutDown(0);
    }
  });

  it('does not count a rank as the slowest while it waits for the tokens of rank 0', async () => {
    const job = { jobUid: 'job', attempt: 1, worldSize: 2 };
    const asked = Promise.withResolvers<void>();
    const tokenized = Promise.withResolvers<[]>();
    const coordinator = await listenAsRank0({
      group: { ...job, startDeadlineMs: 1, startupMs: 1, heartbeatTimeoutMs: 1, mergeConstants },
      heartbeatMs: 60_000,
      helloMs: 60_000,
      clock: () => 0,
      decide: (step, metrics) => ({ step, metrics, isBest: false }),
      answer: () => (asked.resolve(), tokenized.promise),
    });
    const link = grpcLink(`127.0.0.1:${coordinator.port}`, credentials, { onMessage: () => {}, onClosed: () => {} });
    try {
      const hellos = ['planning', 'data'].map((phase, rank) => {
        const { receive } = coordinator.accept({ send: () => {}, close: () => {} });
        const hello = { ...job, protocolVersion, rank };
        receive({ $case: 'hello', value: hello });
        receive({ $case: 'heartbeat', value: { step: 0, losses: [], startup: { phase, advances: 0 } } });
        return hello;
      });
      const fetching = link.ask(hellos[1]!, {
        $case: 'tokens',
        value: { id: 'id', name: 'tokens.bin', offset: 0, bytes: 1 },
      });
      await asked.promise;
      assert.equal(coordinator.startup.slowestRank, 0);
      tokenized.resolve([]);
      await fetching;
      assert.equal(coordinator.startup.slowestRank, 1);
    } finally {
      link.close();
      await coordinator.shutDown(0);
    }
  });
});

import assert from 'node:assert/strict';
import { connect } from 'node:http2';
import { createConnection, createServer } from 'node:net';
import { credentials } from '../../test/security/credentials.ts';
import type { LinkConstants } from '../communication/types.ts';
import { type CoordinatorOptions, chunkBytes } from './coordinator.ts';
import { grpcLink, localLink } from './dial.ts';
import type { Hello, PeerInfo, Ready, Stop, ValidationDecision } from './generated/control.ts';
import { Member, type MemberOptions, MembershipError } from './member.ts';
import { protocolVersion } from './quorum.ts';
import { type ListeningCoordinator, listenAsRank0 } from './testing/listen.ts';
import { rawCall } from './testing/raw-call.ts';

const host = '127.0.0.1';
const constants: LinkConstants = {
  alphaSeconds: 1e-4,
  betaSecondsPerByte: 1e-9,
  gammaSecondsPerByte: 1e-10,
  overheadSeconds: 1e-5,
};
const metadata = '{}';
const plan = [{ name: 'the memory plan', digest: 'aa' }];
const ready: Ready = { metadata, plan, step: 3, stateDigest: 'dd', finished: false };
/** Arbitrary bytes, which the ranks only forward. */
const uniqueId = Array.from({ length: 256 }, (_, at) => at);
const clock = () => performance.now();

interface Setting {
  attempt?: number;
  worldSize?: number;
  startupMs?: number;
  heartbeatTimeoutMs?: number;
  onRowResults?: CoordinatorOptions['onRowResults'];
}

describe('membership over gRPC', () => {
  const opened: { close: () => Promise<void> | void }[] = [];
  afterEach(async () => {
    for (const { close } of opened.splice(0)) await close();
  });

  async function listen(
    { attempt = 2, worldSize = 3, startupMs = 5000, heartbeatTimeoutMs = 2000, onRowResults }: Setting = {},
    port = 0,
  ) {
    const options: CoordinatorOptions = {
      group: {
        jobUid: 'job-a',
        attempt,
        worldSize,
        startDeadlineMs: clock() + startupMs,
        startupMs,
        heartbeatTimeoutMs,
        mergeConstants: (all) => ({ ...constants, alphaSeconds: Math.max(...all.map((c) => c.alphaSeconds)) }),
      },
      heartbeatMs: 50,
      helloMs: 300,
      onRowResults,
      clock,
      decide: (step, metrics) => ({ step, metrics, isBest: true, stopReason: 'enough' }),
    };
    const coordinator = await listenAsRank0(options, port);
    opened.push({ close: () => coordinator.shutDown(0) });
    return { coordinator };
  }

  function member(coordinator: ListeningCoordinator, rank: number, changes: Partial<Hello & MemberOptions> = {}) {
    const { worldSize = 3, attempt = 2, jobUid = 'job-a', ...rest } = changes;
    const ends: MembershipError[] = [];
    const stops: Stop[] = [];
    const losses: number[] = [];
    const decisions: ValidationDecision[] = [];
    const joined = new Member({
      hello: { jobUid, attempt, protocolVersion: changes.protocolVersion ?? protocolVersion, rank, worldSize },
      reach: () =>
        Promise.resolve((owner) =>
          rank === 0 ? localLink(coordinator, owner) : grpcLink(`${host}:${coordinator.port}`, credentials, owner),
        ),
      rank0: `${host}:${coordinator.port}`,
      startupMs: 5000,
      olderAttemptMs: 300,
      warnAfterMs: 5000,
      onSlow: () => {},
      retryMs: 20,
      heartbeatMs: 50,
      heartbeatTimeoutMs: 2000,
      clock,
      onLoss: (loss) => losses.push(loss),
      prepareStop: () => 12,
      onStop: (stop) => stops.push(stop),
      onValidationDecision: (decision) => decisions.push(decision),
      onEnd: (error) => ends.push(error),
      ...rest,
    });
    opened.push({ close: () => void joined.abort({ class: 'terminated', blamedRank: rank, message: 'test' }, 0) });
    return { member: joined, ends, stops, losses, decisions };
  }

  const group = (coordinator: ListeningCoordinator, size = 3) =>
    Array.from({ length: size }, (_, rank) => member(coordinator, rank, { worldSize: size }));

  /** Joins all members. Each reports an H200 unless `changes` overrides it. */
  async function meet(members: ReturnType<typeof group>, changes: readonly Partial<PeerInfo>[] = []) {
    await Promise.all(members.map((m) => m.member.join()));
    const gpu = { device: 'NVIDIA H200', library: 'NCCL 2.32.3' };
    return members.map((m, rank) =>
      m.member.sharePeerInfo({
        ...gpu,
        uniqueId: Uint8Array.from(rank === 0 ? uniqueId : []),
        port: 7000 + rank,
        channels: 1,
        ncclHosts: [],
        ...changes[rank],
      }),
    );
  }

  const allReduceTimes = [{ bytes: 4096, seconds: 1e-5 }];
  async function start(members: ReturnType<typeof group>) {
    const tables = await Promise.all(await meet(members));
    const measuredBy = (rank: number) => ({ ...constants, alphaSeconds: rank + 1, allReduceTimes });
    const agreed = await Promise.all(members.map((m, rank) => m.member.shareConstants(measuredBy(rank))));
    const starts = await Promise.all(members.map((m) => m.member.ready(ready)));
    return { tables, agreed, starts };
  }

  const rejection = async (promise: Promise<unknown>): Promise<MembershipError> => {
    const error = await promise.then(
      () => undefined,
      (reason: unknown) => reason,
    );
    assert.ok(error instanceof MembershipError, String(error));
    return error;
  };

  it('runs the whole protocol and sends every rank the same responses', async () => {
    const { coordinator } = await listen();
    const members = group(coordinator);
    const { tables, agreed, starts } = await start(members);
    for (const table of tables) {
      assert.equal(JSON.stringify(table.map(({ port }) => port)), '[7000,7001,7002]');
      assert.deepEqual([...(table[0]?.uniqueId ?? [])], uniqueId);
    }
    const merged = { ...constants, alphaSeconds: 3, allReduceTimes, localBetaSecondsPerByte: undefined };
    for (const c of agreed) assert.deepEqual({ ...c, localBetaSecondsPerByte: undefined }, merged);
    for (const s of starts)
      assert.deepEqual(s, { step: 3, stateDigest: 'dd', fetching: [], finished: false, metadata });
    await Promise.all(members.map((m) => m.member.done({ step: 5, weightsDigest: 'w' })));
    assert.deepEqual(
      members.flatMap((m) => m.ends),
      [],
    );
  });

  it('aggregates validation metrics and broadcasts one decision', async () => {
    const { coordinator } = await listen();
    const members = group(coordinator);
    await start(members);
    const measure = (rank: number) => ({
      name: 'accuracy',
      formula: 'mean',
      rows: 1,
      sums: [rank, rank === 0 ? 0 : 4],
    });
    members.forEach(({ member }, rank) =>
      member.reportValidation({ step: 7, measures: rank === 0 ? [] : [measure(rank)] }),
    );
    while (members.some(({ decisions }) => decisions.length === 0))
      await new Promise((resolve) => setTimeout(resolve, 5));
    const decision = { step: 7, metrics: { accuracy: 3 / 8 }, isBest: true, stopReason: 'enough' };
    for (const { decisions } of members) assert.deepEqual(decisions, [decision]);
  });

  it('tells each rank once rank 0 has stored all its row results, however many messages they take', async () => {
    const storedBytes = [0, 0, 0];
    const { coordinator } = await listen({
      heartbeatTimeoutMs: 60_000,
      onRowResults: (rank, { lines }) => (storedBytes[rank]! += lines.length),
    });
    const members = [0, 1, 2].map((rank) => member(coordinator, rank, { heartbeatTimeoutMs: 60_000 }));
    await start(members);
    const report = async ({ member }: (typeof members)[number], rank: number) => {
      let sentBytes = 0;
      for (const bytes of [10, 0, 2 * chunkBytes + 1]) {
        await member.reportRows(7, new Uint8Array(bytes));
        sentBytes += bytes;
        assert.equal(storedBytes[rank], sentBytes);
      }
    };
    await Promise.all(members.map(report));
  });

  it('broadcasts the mean loss of each step: during training, and before a barrier or completion', async () => {
    const { coordinator } = await listen();
    const members = group(coordinator);
    await start(members);
    const step = (n: number) => members.forEach((m, rank) => m.member.stepped(n, 10 * n + rank));
    step(4);
    while (members.some(({ losses }) => losses.length === 0)) await new Promise((resolve) => setTimeout(resolve, 5));
    for (const { losses } of members) assert.equal(losses[0], 41);
    step(5);
    await Promise.all(members.map((m) => m.member.allGather('barrier', '')));
    for (const { losses } of members) assert.deepEqual(losses, [41, 51]);
    for (const n of [6, 7]) step(n);
    await Promise.all(members.map((m) => m.member.done({ step: 7, weightsDigest: 'w' })));
    for (const { losses } of members) assert.deepEqual(losses, [41, 51, 61, 71]);
  });

  it('fails if a rank finishes with different weights', async () => {
    const { coordinator } = await listen();
    const members = group(coordinator);
    await start(members);
    const errors = await Promise.all(
      members.map((m, r) => rejection(m.member.done({ step: 5, weightsDigest: r === 2 ? 'x' : 'w' }))),
    );
    assert.deepEqual(
      errors.map(({ code }) => code),
      ['peerLost', 'peerLost', 'unknown'],
    );
    for (const { message } of errors) assert.match(message, /rank 2 ended step 5 with weights that differ from rank 0/);
  });

  it('reports incompatible GPUs as a configuration error of the differing rank', async () => {
    const { coordinator } = await listen();
    const answers = await meet(group(coordinator), [{}, {}, { device: 'NVIDIA A100' }]);
    const errors = await Promise.all(answers.map(rejection));
    assert.deepEqual(
      errors.map(({ code }) => code),
      ['peerLost', 'peerLost', 'configuration'],
    );
    for (const { message } of errors) assert.match(message, /NVIDIA H200: ranks 0, 1; NVIDIA A100: rank 2/);
  });

  it('identifies the failed rank for peers that only see an anonymous NCCL error', async () => {
    const { coordinator } = await listen();
    const members = group(coordinator);
    await start(members);
    const survivors = [0, 1].map((rank) =>
      members[rank]!.member.abort({ class: 'peerLost', message: 'NCCL lost a peer' }, 1000),
    );
    await members[2]!.member.abort({ class: 'outOfMemory', blamedRank: 2, message: 'no memory left' }, 1000);
    for (const { code, blamedRank, message } of await Promise.all(survivors)) {
      assert.deepEqual([code, blamedRank], ['peerLost', 2]);
      assert.match(message, /rank 2 failed first \(outOfMemory\): no memory left/);
    }
  });

  it('blames no rank if NCCL fails while all ranks are live', async () => {
    const { coordinator } = await listen();
    const members = group(coordinator);
    await start(members);
    const own = await members[1]!.member.abort({ class: 'peerLost', message: 'NCCL lost a peer' }, 1000);
    const other = await rejection(members[2]!.member.done({ step: 5, weightsDigest: 'w' }));
    for (const { code, blamedRank, message } of [own, other]) {
      assert.deepEqual([code, blamedRank, message], ['peerLost', undefined, 'NCCL lost a peer']);
    }
  });

  it('holds a finished rank until all have finished', async () => {
    const { coordinator } = await listen();
    const members = group(coordinator);
    await start(members);
    let completed = false;
    const first = members[1]!.member.done({ step: 5, weightsDigest: 'w' }).then(() => {
      completed = true;
    });
    await members[2]!.member.ask({ $case: 'folder', value: 'any' }).catch(() => {});
    assert.equal(completed, false);
    await Promise.all([first, ...[0, 2].map((r) => members[r]!.member.done({ step: 5, weightsDigest: 'w' }))]);
    assert.equal(completed, true);
  });

  it('reports a disconnected rank to all survivors', async () => {
    const { coordinator } = await listen();
    const members = group(coordinator);
    await start(members);
    const waiting = [0, 1].map((r) => rejection(members[r]!.member.done({ step: 5, weightsDigest: 'w' })));
    await members[2]!.member.abort({ class: 'peerLost', blamedRank: 2, message: 'gone' }, 0);
    for (const error of await Promise.all(waiting)) {
      assert.equal(error.code, 'peerLost');
      assert.equal(error.blamedRank, 2);
    }
  });

  it('keeps the first failure as the root cause and reports peerLost on other ranks', async () => {
    const { coordinator } = await listen();
    const members = group(coordinator);
    await start(members);
    const [a, b] = await Promise.all([
      members[1]!.member.abort({ class: 'program', blamedRank: 1, message: 'boom' }, 1000),
      members[2]!.member.abort({ class: 'peerLost', blamedRank: 0, message: 'lost rank 0' }, 1000),
    ]);
    const zero = members[0]!.ends[0];
    const culprit = zero?.blamedRank;
    assert.ok(culprit === 1 || culprit === 0, String(culprit));
    assert.equal(b.code, 'peerLost');
    assert.equal(b.blamedRank, culprit);
    assert.equal(a.code, culprit === 1 ? 'program' : 'peerLost');
  });

  it('names the ranks that are missing at the startup deadline', async () => {
    const { coordinator } = await listen({ startupMs: 300, worldSize: 4 });
    const members = [0, 1].map((rank) => member(coordinator, rank, { worldSize: 4 }));
    await Promise.all(members.map((m) => m.member.join()));
    const errors = await Promise.all(members.map((m) => rejection(m.member.shareConstants(constants))));
    for (const error of errors) {
      assert.match(error.message, /ranks 2, 3 had not joined after 0.3 s/);
      assert.equal(error.blamedRank, 2);
      assert.equal(error.code, 'peerLost');
    }
  });

  it('rejects a stale attempt immediately and another job after retries, each with a reason', async () => {
    const { coordinator } = await listen();
    const stale = await rejection(member(coordinator, 1, { attempt: 1 }).member.join());
    assert.equal(stale.code, 'fenced');
    assert.match(stale.message, /attempt 1 is over: attempt 2/);
    const foreign = await rejection(member(coordinator, 1, { jobUid: 'job-b' }).member.join());
    assert.equal(foreign.code, 'fenced');
    assert.match(foreign.message, /belongs to job job-a, not to job job-b/);
  });

  it('waits for its own rank 0 while an older attempt still holds the address', async () => {
    const old = await listen();
    const { port } = old.coordinator;
    const joining = member(old.coordinator, 1, { attempt: 3, worldSize: 2, olderAttemptMs: 3000 }).member.join();
    await rejection(member(old.coordinator, 2, { attempt: 3, olderAttemptMs: 0 }).member.join());
    await old.coordinator.shutDown(0);
    const { coordinator } = await listen({ attempt: 3, worldSize: 2 }, port);
    await member(coordinator, 0, { attempt: 3, worldSize: 2 }).member.join();
    await joining;
  });

  it('rejects a protocol version or world size mismatch as a configuration error', async () => {
    const { coordinator } = await listen();
    const version = await rejection(member(coordinator, 1, { protocolVersion: 99 }).member.join());
    assert.equal(version.code, 'configuration');
    assert.match(version.message, /version 99/);
    const size = await rejection(member(coordinator, 3, { worldSize: 4 }).member.join());
    assert.match(size.message, /rank 3 of 4 does not fit a group of 3/);
  });

  it('names the rank and the part whose plan differs', async () => {
    const { coordinator } = await listen();
    const members = group(coordinator);
    await Promise.all(await meet(members));
    await Promise.all(members.map((m) => m.member.shareConstants(constants)));
    const other = { ...ready, plan: [{ name: 'the memory plan', digest: 'bb' }] };
    const errors = await Promise.all(members.map((m, r) => rejection(m.member.ready(r === 2 ? other : ready))));
    assert.deepEqual(
      errors.map((e) => e.code),
      ['peerLost', 'peerLost', 'configuration'],
    );
    for (const error of errors) assert.match(error.message, /rank 2 .*the memory plan is bb against aa/);
  });

  it("sends rank 0's state to a rank with different weights", async () => {
    const { coordinator } = await listen();
    const members = group(coordinator);
    const chunks = [Buffer.alloc(1_300_000, 1), Buffer.alloc(10, 2)];
    const sent = coordinator.offerState(chunks, [1]);
    await Promise.all(await meet(members));
    await Promise.all(members.map((m) => m.member.shareConstants(constants)));
    const starts = await Promise.all(
      members.map((m, r) => m.member.ready(r === 1 ? { ...ready, stateDigest: 'ee' } : ready)),
    );
    assert.deepEqual(starts[0]?.fetching, [1]);
    assert.equal(await Promise.race([sent, new Promise((resolve) => setTimeout(resolve, 50, 'waiting'))]), 'waiting');
    const targets = [Buffer.alloc(7), Buffer.alloc(1_300_003)];
    await Promise.all([members[1]!.member.fetchState(targets), sent]);
    assert.deepEqual(Buffer.concat(targets), Buffer.concat(chunks));
    void coordinator.offerState(chunks, [1, 2]);
    await assert.rejects(members[1]!.member.fetchState([Buffer.alloc(1000)]), /larger than 1000 bytes/);
    await assert.rejects(members[2]!.member.fetchState([Buffer.alloc(2 << 20)]), /smaller than 2097152 bytes/);
  });

  it('lets a rank wait for a state that rank 0 has yet to offer', async () => {
    const { coordinator } = await listen();
    const members = group(coordinator);
    await start(members);
    const target = Buffer.alloc(3);
    const fetched = members[1]!.member.fetchState([target]);
    assert.equal(
      await Promise.race([fetched, new Promise((resolve) => setTimeout(resolve, 200, 'waiting'))]),
      'waiting',
    );
    await Promise.all([coordinator.offerState([Buffer.from('abc')], [1]), fetched]);
    assert.equal(target.toString(), 'abc');
  });

  it('stops all ranks after the highest step that any rank is running, whichever ranks ask', async () => {
    const { coordinator } = await listen();
    const stops = [12, 12, 13].map((step) => ({ step, ...Promise.withResolvers<Stop>() }));
    const members = stops.map(({ step, resolve }, rank) =>
      member(coordinator, rank, { prepareStop: () => step, onStop: resolve }),
    );
    await start(members);
    members[0]!.member.requestStop();
    members[1]!.member.requestStop();
    for (const { promise } of stops) assert.deepEqual(await promise, { afterStep: 13, requestedBy: 0 });
  });

  it('reports a port that is in use', async () => {
    const squatter = createServer().listen(0, host);
    await new Promise((resolve) => squatter.once('listening', resolve));
    opened.push({ close: () => void squatter.close() });
    const { port } = squatter.address() as { port: number };
    await assert.rejects(listen({}, port), {
      code: 'portInUse',
      message: `port ${port} on ${host} is in use by another program; free it or set communication.port`,
    });
  });

  it('completes rendezvous despite malformed and idle connections', async () => {
    const { coordinator } = await listen();
    const garbage = createConnection(coordinator.port, host, () => garbage.write(Buffer.alloc(4096, 0xa7)));
    garbage.on('error', () => {}).resume();
    await new Promise((resolve) => garbage.once('close', resolve));

    const { certificate: cert, privateKey: key } = credentials;
    const session = connect(`https://${host}:${coordinator.port}`, { cert, key, rejectUnauthorized: false });
    session.on('error', () => {});
    opened.push({ close: () => session.destroy() });
    const knock = (path: string, body: Buffer) => rawCall(session, path, body);
    const framed = (payload: Buffer) => Buffer.concat([Buffer.from([0, 0, 0, 0, payload.length]), payload]);
    const join = '/hayate.membership.v1.Control/Join';
    assert.notEqual(await knock(join, framed(Buffer.from([0x0a, 0x7f]))), '0', 'a field past the end');
    assert.notEqual(await knock(join, framed(Buffer.from([0xff, 0xff, 0xff]))), '0', 'no protobuf');
    await knock(join, Buffer.from([0, 0xff, 0xff, 0xff, 0xff, 1, 2, 3]));
    await knock(join, Buffer.alloc(0));
    await knock(join, framed(Buffer.from([0x22, 0x02, 0x08, 0x01])));

    await start(group(coordinator));
  });
});

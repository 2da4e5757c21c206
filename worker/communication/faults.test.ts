import assert from 'node:assert/strict';
import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import type { ToThread } from '../../test/bench/allreduce/allreduce-thread.ts';
import { type RankProcess, startRanks } from '../../test/bench/ranks.ts';
import { credentials } from '../../test/security/credentials.ts';
import type { AllReduceError } from '../errors/all-reduce-error.ts';
import { startChannels } from './channels.ts';
import { planAllReduce } from './schedule/plan.ts';
import { chooseTransport } from './transport/choose.ts';
import { openStream } from './transport/connection.ts';
import { fenceHash } from './transport/hello.ts';
import { Mesh } from './transport/mesh.ts';

const constants = { alphaSeconds: 1e-5, betaSecondsPerByte: 1e-9, gammaSecondsPerByte: 1e-10, overheadSeconds: 1e-5 };
const planOf = (worldSize: number) =>
  planAllReduce({
    buckets: [100, 300_000].map((elements, id) => ({ id, layer: id, elements, parts: [] })),
    worldSize,
    constants,
    order: 'Priority',
    algorithm: 'Auto',
  });

/**
 * A busy machine can pause a healthy rank, which is then rightly blamed for a timeout. So a test has a short timeout
 * only if the timeout is what detects its fault.
 */
const distantTimeoutMs = 60_000;

describe('all-reduce with a faulty rank @integration', function () {
  this.timeout(120_000);
  let ranks: RankProcess[] = [];
  afterEach(async () => {
    await Promise.all(ranks.splice(0).map((rank) => rank.kill()));
  });

  const killed = { fault: 'killed', signal: 'SIGKILL', code: 'peerLost', timeoutMs: distantTimeoutMs } as const;
  const stopped = { fault: 'stopped', signal: 'SIGSTOP', code: 'allReduceTimeout', timeoutMs: 6000 } as const;
  for (const [{ fault, signal, code, timeoutMs }, rounds, tag] of [
    [killed, 3, ''],
    [stopped, 3, ''],
    [killed, 5, ' @long'],
    [stopped, 5, ' @long'],
  ] as const)
    it(`names a rank that is ${fault} at any time, and lets the others exit${tag}`, async () => {
      for (let round = 0; round < rounds; round++) {
        ranks = await startRanks({ worldSize: 3, channels: 1, timeoutMs });
        for (const rank of ranks) rank.send({ kind: 'steps', plan: planOf(3), steps: 1_000_000 });
        const faulty = round % 3;
        await new Promise((resolve) => setTimeout(resolve, Math.random() * 1500));
        ranks[faulty]!.child.kill(signal);
        const others = ranks.filter((_, rank) => rank !== faulty);
        for (const failure of await Promise.all(others.map((rank) => rank.receive('failed'))))
          assert.deepEqual([failure.code, failure.blamedRank], [code, faulty], `rank ${faulty}: ${failure.message}`);
        const exits = others.map(({ child }) => once(child, 'exit'));
        for (const rank of others) rank.send({ kind: 'exit', code: 10 });
        assert.deepEqual(await Promise.all(exits), [
          [10, null],
          [10, null],
        ]);
        await ranks[faulty]!.kill();
      }
    });

  it('lets the other ranks exit during calibration', async () => {
    ranks = await startRanks({ worldSize: 3, channels: 1 });
    ranks[2]!.child.kill('SIGSTOP');
    const others = ranks.slice(0, 2);
    for (const rank of others) rank.send({ kind: 'calibrate' });
    // Give the calibration threads time to block on the stopped rank.
    await new Promise((resolve) => setTimeout(resolve, 500));
    const exits = others.map(({ child }) => once(child, 'exit'));
    for (const rank of others) rank.send({ kind: 'close' });
    await Promise.all(exits);
  });

  for (const [fault, bytes, everyMs, code] of [
    ['sends too slowly', 1, 20, 'allReduceTimeout'],
    ['sends garbage', 1000, 1, 'corruptFrame'],
    ['closes the connection in the middle of a message', 10, undefined, 'peerLost'],
  ] as const)
    for (const transport of ['Auto', 'GRPC'] as const)
      it(`names a rank that ${fault}, with transport ${transport}`, async () => {
        const fence = { jobUid: 'job', attempt: 1 };
        const group = { host: '127.0.0.1', port: 0, worldSize: 2, transport, credentials };
        const honest = await startChannels({
          ...group,
          rank: 0,
          channels: 1,
          fence,
          timeoutMs: code === 'allReduceTimeout' ? 500 : distantTimeoutMs,
          connectTimeoutMs: 10_000,
        });
        const { connector } = await chooseTransport(transport, credentials);
        const faulty = await Mesh.listen(connector, { ...group, rank: 1, fence: fenceHash(fence) });
        const ports = [honest.endpoint.port, faulty.port];
        await Promise.all([
          honest.connect(ports.map((port) => ({ host: '127.0.0.1', port, channels: 1 }))),
          faulty.connect(
            ports.map((port) => ({ host: '127.0.0.1', port })),
            2,
            10_000,
          ),
        ]);
        const failed = new Promise<AllReduceError>((resolve) => honest.onFailure(resolve));
        const plan = planOf(2);
        const thread = new Worker(new URL('../../test/bench/allreduce/allreduce-thread.ts', import.meta.url));
        thread.postMessage({
          command: { kind: 'steps', plan, steps: 1 },
          shared: await honest.open(plan),
        } satisfies ToThread);
        const stream = openStream(faulty.connections(1)[0])!;
        const send = () => stream.write(new Uint8Array(bytes).fill(7), new Uint8Array());
        send();
        if (everyMs === undefined) faulty.reset();
        const sending = everyMs === undefined ? undefined : setInterval(send, everyMs);
        const { code: found, blamedRank } = await failed;
        clearInterval(sending);
        assert.deepEqual([found, blamedRank], [code, 1]);
        await Promise.all([honest.close(), thread.terminate()]);
        faulty.close();
      });
});

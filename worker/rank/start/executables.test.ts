import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { credentials } from '../../../test/security/credentials.ts';
import { mergeConstants } from '../../communication/calibrate.ts';
import { grpcLink } from '../../membership/dial.ts';
import { Member } from '../../membership/member.ts';
import { protocolVersion } from '../../membership/quorum.ts';
import { type ListeningCoordinator, listenAsRank0 } from '../../membership/testing/listen.ts';
import { times } from '../context.ts';
import { readEnvironment } from '../environment.ts';
import { cacheDirectory, openPeerStore, openRank0Store, withMemoryCache } from './executables.ts';
import { answersOf, type Rank0 } from './rank0.ts';

const hello = { jobUid: 'job', attempt: 1, worldSize: 2, rank: 1, protocolVersion };
const ignore = () => {};

describe('sharing executables between ranks', () => {
  let nowMs: number;
  let coordinator: ListeningCoordinator;
  let member: Member;
  let ended: PromiseWithResolvers<Error>;
  let warnings: string[];
  let compiled: PromiseWithResolvers<Map<string, Uint8Array>>;
  const peerStore = () => openPeerStore(member, (message) => warnings.push(message));
  const offer = async (executables: readonly Uint8Array[]) => {
    const offered = new Map<string, Uint8Array>();
    const store = withMemoryCache(offered, Promise.resolve(openRank0Store('/dev/null/unwritable', ignore)));
    for (const [key, executable] of executables.entries()) await store.put(String(key), executable);
    compiled.resolve(offered);
    return offered;
  };

  beforeEach(async () => {
    [nowMs, warnings, ended] = [0, [], Promise.withResolvers()];
    compiled = Promise.withResolvers();
    const timing = { ...times, clock: () => nowMs, heartbeatMs: 5, heartbeatTimeoutMs: Infinity, startupMs: 60_000 };
    coordinator = await listenAsRank0({
      ...timing,
      group: { ...hello, ...timing, startDeadlineMs: timing.startupMs, mergeConstants },
      answer: answersOf({} as Rank0, { read: () => assert.fail() }, compiled.promise),
      decide: () => assert.fail(),
    });
    const rank0 = `127.0.0.1:${coordinator.port}`;
    const handlers = {
      onSlow: ignore,
      onLoss: ignore,
      prepareStop: () => 0,
      onStop: ignore,
      onValidationDecision: ignore,
    };
    member = new Member({
      ...timing,
      ...handlers,
      hello,
      rank0,
      reach: async () => (owner) => grpcLink(rank0, credentials, owner),
      onEnd: ended.resolve,
    });
    await member.join();
  });
  afterEach(async () => {
    await coordinator.shutDown(0);
    await ended.promise;
  });

  it('waits for rank 0, with more requests than streams and executables larger than a message', async () => {
    const executables = Array.from({ length: 40 }, (_, key) => randomBytes(key === 0 ? 3 << 20 : 100));
    const fetched = executables.map((_, key) => peerStore().get(String(key)));
    assert.equal(await Promise.race([...fetched, sleep(50, 'pending')]), 'pending');
    await offer(executables);
    assert.deepEqual(await Promise.all(fetched), executables);
  });

  it('misses if rank 0 lacks the executable or sends a corrupt one', async () => {
    const offered = await offer([Buffer.alloc(100)]);
    assert.deepEqual([await peerStore().get('1'), warnings], [undefined, []]);
    offered.get('0')!.fill(1, 100);
    assert.equal(await peerStore().get('0'), undefined);
    assert.match(warnings.join(), /from rank 0 is corrupt/);
  });

  it('misses if rank 0 is lost while it compiles', async () => {
    const fetched = peerStore().get('0');
    await coordinator.shutDown(20);
    assert.equal(await fetched, undefined);
  });

  it('sends nothing to another job or attempt', async () => {
    await offer([Buffer.alloc(100)]);
    const link = grpcLink(`127.0.0.1:${coordinator.port}`, credentials, { onMessage: ignore, onClosed: ignore });
    for (const other of [{ jobUid: 'other' }, { attempt: 2 }]) {
      await assert.rejects(
        link.ask({ ...hello, ...other }, { $case: 'executable', value: '0' }),
        /FAILED_PRECONDITION/,
      );
    }
    link.close();
  });

  it('times out only after startupSeconds without compilation progress', async () => {
    nowMs = 50_000;
    coordinator.restartStartupTimeout();
    nowMs = 109_000;
    assert.equal(await Promise.race([ended.promise, sleep(50, 'pending')]), 'pending');
    nowMs = 111_000;
    assert.match((await ended.promise).message, /limits\.startupSeconds/);
  });
});

describe('cacheDirectory', () => {
  it("is beside the job's checkpoints on Kubernetes, and in the user's cache on a local cluster", () => {
    const config = { job: { uid: 'u' }, checkpoint: { directory: 'checkpoints' } } as WorkerConfig;
    const env = { HOME: '/home', HAYATE_VOLUME: '/volume' };
    assert.equal(cacheDirectory({ config, environment: readEnvironment(env) }), '/volume/checkpoints/u/executables');
    const environment = readEnvironment({ ...env, HAYATE_HOSTS_FILE: 'hosts.json' });
    assert.equal(cacheDirectory({ config, environment }), '/home/.cache/hayate/executables');
  });
});

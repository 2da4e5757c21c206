import { fork } from 'node:child_process';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import type { Credentials } from '../../crds/credentials.ts';
import { mergeConstants } from '../../worker/communication/calibrate.ts';
import { grpcLink } from '../../worker/membership/dial.ts';
import { Member } from '../../worker/membership/member.ts';
import { heartbeatIntervalMs, protocolVersion } from '../../worker/membership/quorum.ts';
import { listenAsRank0 } from '../../worker/membership/testing/listen.ts';
import { times } from '../../worker/rank/context.ts';
import { credentials } from '../security/credentials.ts';
import { type BenchDocument, integerOption, thisMachine } from './document.ts';

const stepMs = 100;
const heartbeatTimeoutMs = 30_000;
const startupMs = 900_000;
const clock = () => performance.now();

function cpuSeconds(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1e6;
}

/**
 * `npm run bench -- membership [--ranks N] [--seconds N] [--json]` measures the CPU time of rank 0's coordinator,
 * including gRPC and TLS. A second process runs all members, each with its own connection.
 */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({
    args: argv,
    options: {
      ranks: { type: 'string', default: '1024' },
      seconds: { type: 'string', default: '20' },
      json: { type: 'boolean', default: false },
    },
  });
  const worldSize = integerOption('ranks', values.ranks, 2, 8192);
  const seconds = integerOption('seconds', values.seconds, 1, 3600);
  const coordinator = await listenAsRank0({
    group: {
      jobUid: 'job',
      attempt: 1,
      worldSize,
      startDeadlineMs: clock() + startupMs,
      startupMs,
      heartbeatTimeoutMs,
      mergeConstants,
    },
    heartbeatMs: heartbeatIntervalMs(worldSize, heartbeatTimeoutMs),
    helloMs: times.helloMs,
    clock,
    decide: (step, metrics) => ({ step, metrics, isBest: false }),
  });
  const members = fork(import.meta.filename);
  members.on('exit', (code) => code && process.exit(code));
  const before = cpuSeconds();
  members.send({ port: coordinator.port, worldSize, credentials } satisfies Settings);
  await once(members, 'message');
  const [started, startedMs] = [cpuSeconds(), clock()];
  await sleep(1000 * seconds);
  const result = {
    rendezvousCpuSeconds: started - before,
    cpuSecondsPerSecond: (1000 * (cpuSeconds() - started)) / (clock() - startedMs),
  };
  members.kill();
  await coordinator.shutDown(0);
  const settings = { worldSize, seconds, stepMs };
  const document: BenchDocument<typeof result> = {
    bench: 'membership',
    settings,
    machine: thisMachine(),
    repeats: 1,
    results: [result],
  };
  const text = `rank 0 of ${worldSize}: ${result.rendezvousCpuSeconds.toFixed(1)} CPU seconds for the rendezvous, then ${result.cpuSecondsPerSecond.toFixed(3)} per second`;
  console.log(values.json ? JSON.stringify(document) : text);
}

interface Settings {
  port: number;
  worldSize: number;
  credentials: Credentials;
}

/** Takes a rank through the rendezvous of a GPU job. */
async function start(rank: number, { port, worldSize, credentials }: Settings): Promise<Member> {
  const rank0 = `127.0.0.1:${port}`;
  const member = new Member({
    ...times,
    hello: { jobUid: 'job', attempt: 1, protocolVersion, rank, worldSize },
    reach: async () => (owner) => grpcLink(rank0, credentials, owner),
    rank0,
    startupMs,
    heartbeatMs: heartbeatIntervalMs(worldSize, heartbeatTimeoutMs),
    heartbeatTimeoutMs,
    clock,
    onSlow: () => {},
    onLoss: () => {},
    prepareStop: () => 0,
    onStop: () => {},
    onValidationDecision: () => {},
    onEnd: (error) => {
      throw error;
    },
  });
  // One process cannot do all handshakes at once within their timeouts.
  await sleep(20 * rank);
  await member.join();
  const uniqueId = new Uint8Array(rank === 0 ? 128 : 0);
  const host = `10.0.${rank >> 8}.${rank % 256}`;
  await member.sharePeerInfo({
    device: 'NVIDIA H200',
    library: 'NCCL 2.32.7',
    uniqueId,
    port: 0,
    channels: 0,
    host,
    ncclHosts: [host],
  });
  await member.shareConstants({ alphaSeconds: 1, betaSecondsPerByte: 1, gammaSecondsPerByte: 1, overheadSeconds: 1 });
  await member.ready({ plan: [], step: 0, stateDigest: '', finished: false });
  return member;
}

if (import.meta.main) {
  process.on('disconnect', () => process.exit());
  const [settings] = (await once(process, 'message')) as [Settings];
  const members = await Promise.all(Array.from({ length: settings.worldSize }, (_, rank) => start(rank, settings)));
  let steps = 0;
  setInterval(() => {
    steps += 1;
    const totals = { steps, seconds: (steps * stepMs) / 1000, dataSeconds: 0, exposedSeconds: 0 };
    for (const member of members) member.stepped(steps, 1, totals);
  }, stepMs);
  process.send?.('training');
}

import assert from 'node:assert/strict';
import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { hostPortsVariable, localPodIp } from '@hayate/crds/host-ports.ts';
import { configVariable, encodeWorkerConfig } from '@hayate/crds/worker-config.ts';
import * as fc from 'fast-check';
import { credentialsEnv } from '../../security/credentials.ts';
import { programNamed } from '../outcomes.ts';
import { controlAddress, nextHostPorts, range, type WorkerGroupOptions } from '../worker-group.ts';
import { EmulatedGpuRig } from './rig.ts';
import type { FromRank, ToRank } from './stopped-rank.ts';

describe('stops at random moments on emulated GPUs @native', function () {
  this.timeout(1_200_000);
  let rig: EmulatedGpuRig;
  let ranks: ChildProcess[] = [];
  let output = '';
  beforeEach(() => void (rig = new EmulatedGpuRig()));
  afterEach(async () => {
    const running = ranks.filter((rank) => rank.kill('SIGKILL'));
    await Promise.all(running.map((rank) => once(rank, 'exit')));
    await rig.close();
  });

  function startRanks(job: WorkerGroupOptions): ChildProcess[] {
    const config = rig.config(job);
    const ports = config.peers.map(nextHostPorts);
    const hostsFile = path.join(rig.directory, 'hosts.json');
    const addresses = config.peers.map((peer, rank) => [peer, controlAddress(ports[rank]!)]);
    writeFileSync(hostsFile, JSON.stringify(Object.fromEntries(addresses)));
    return ports.map((hostPorts, rank) => {
      const env = {
        NODE_COMPILE_CACHE: process.env['NODE_COMPILE_CACHE'],
        HAYATE_HOSTS_FILE: hostsFile,
        HAYATE_POD_IP: localPodIp,
        [hostPortsVariable]: JSON.stringify(hostPorts),
        [configVariable]: encodeWorkerConfig({ ...config, rank }),
        ...credentialsEnv(mkdtempSync(path.join(rig.directory, 'credentials-'))),
        ...job.env,
        ...job.envByWorker?.[rank],
      };
      const entry = path.join(import.meta.dirname, 'stopped-rank.ts');
      const child = fork(entry, { cwd: rig.directory, env, execArgv: [], silent: true });
      for (const stream of [child.stdout!, child.stderr!])
        stream.on('data', (text: Buffer) => (output += text.toString()));
      return child;
    });
  }

  const send = (rank: ChildProcess, message: ToRank) => rank.send(message);

  /** Resolves to the rank's next message of this kind. Rejects if the rank exits or ends its attempt instead. */
  function nextOf<Kind extends FromRank['kind']>(rank: ChildProcess, kind: Kind) {
    return new Promise<Extract<FromRank, { kind: Kind }>>((resolve, reject) => {
      const fail = () => reject(new Error(`a rank has failed:\n${output}`));
      const onMessage = (message: FromRank) => {
        if (message.kind === 'ended' && kind !== 'ended') fail();
        if (message.kind !== kind) return;
        rank.off('message', onMessage).off('exit', fail);
        resolve(message as never);
      };
      rank.on('message', onMessage).on('exit', fail);
    });
  }

  const nextOfAll = <Kind extends FromRank['kind']>(kind: Kind) => Promise.all(ranks.map((rank) => nextOf(rank, kind)));

  /** Each attempt must resume from the step after which all ranks of the previous attempt stopped. */
  async function stopRepeatedly(job: WorkerGroupOptions, count: number): Promise<void> {
    const worldSize = job.worldSize!;
    const seed = Number(process.env['SEED'] ?? 1);
    const passesPerStep = (job.globalBatchSize ?? worldSize) / worldSize / (job.microBatchSize ?? 1);
    const stop = fc.record({
      afterPasses: fc.nat(4 * passesPerStep),
      thenMs: fc.nat(30),
      signalled: fc.subarray(range(worldSize), { minLength: 1 }),
      lateMs: fc.array(fc.constantFrom(0, 0, 30, 300), { minLength: worldSize, maxLength: worldSize }),
    });
    const endless = { program: programNamed('uneven'), steps: 1_000_000, everySteps: 5, gracePeriodSeconds: 120 };
    ranks = startRanks(await rig.onGpus({ ...endless, ...job }));

    let attempt = 0;
    let stoppedStep = 0;
    const resume = async (lateMs: readonly number[] = []) => {
      output = '';
      attempt += 1;
      const training = nextOfAll('training');
      for (const [at, rank] of ranks.entries()) send(rank, { kind: 'attempt', attempt, lateMs: lateMs[at] ?? 0 });
      for (const { fromStep } of await training) assert.equal(fromStep, stoppedStep, output);
    };
    const stops = fc.sample(stop, { numRuns: count, seed, unbiased: true });
    for (const { afterPasses, thenMs, signalled, lateMs } of stops) {
      await resume(lateMs);
      for (const _ of range(afterPasses)) await nextOf(ranks[0]!, 'pass');
      const ending = nextOfAll('ended');
      await Promise.race([sleep(thenMs), ending]);
      for (const rank of signalled) send(ranks[rank]!, { kind: 'terminate' });
      const terminations = (await ending).map(({ termination }) => termination);
      const steps = terminations.map((termination) => /stopped after step (\d+)/.exec(termination?.message ?? '')?.[1]);
      assert.ok(steps[0] !== undefined && new Set(steps).size === 1, `${JSON.stringify(terminations)}\n${output}`);
      stoppedStep = Number(steps[0]);
    }
    await resume();
  }

  const microBatches = { globalBatchSize: 24, microBatchSize: 2 };
  const jobs = {
    'whole batches': { worldSize: 2 },
    'micro-batches': { worldSize: 3, ...microBatches },
    'whole batches and Full sharding': { worldSize: 3, sharding: 'Full' },
    'micro-batches and Full sharding': { worldSize: 2, sharding: 'Full', ...microBatches },
    'micro-batches and Optimizer sharding': { worldSize: 2, sharding: 'Optimizer', ...microBatches },
  } satisfies Record<string, WorkerGroupOptions>;

  it('end at one step and with a checkpoint, 6 times with micro-batches and Full sharding', async () => {
    await stopRepeatedly(jobs['micro-batches and Full sharding'], 6);
  });

  for (const [name, job] of Object.entries(jobs)) {
    it(`end at one step and with a checkpoint, 40 times with ${name} @long`, () => stopRepeatedly(job, 40));
  }
});

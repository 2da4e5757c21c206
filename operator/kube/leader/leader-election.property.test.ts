import assert from 'node:assert/strict';
import { setImmediate } from 'node:timers/promises';
import * as fc from 'fast-check';
import { type Clock, sleep } from '../clock.ts';
import { ApiError } from '../errors.ts';
import { ManualClock } from '../testing/manual-clock.ts';
import { LeaderElection } from './leader-election.ts';
import type { Lease } from './lease.ts';

/** A fault injected into a replica. `freeze` pauses the process like SIGSTOP while time continues. */
const fault = fc.record({
  atMs: fc.integer({ min: 0, max: 60_000 }),
  replica: fc.nat(2),
  kind: fc.constantFrom('crash', 'release', 'freeze', 'clockJumps', 'cutOff'),
  forMs: fc.integer({ min: 100, max: 30_000 }),
});

/** After this time all faults have ended and messages arrive promptly. Liveness is only guaranteed from then on. */
const faultsEndMs = 90_000;

/**
 * Fake API server with one lease. While faults are active, it may delay responses, or apply a write and drop the
 * response.
 */
class LeaseServer {
  readonly #time: ManualClock;
  readonly #random: () => number;
  readonly #calmMs: number;
  #lease: Lease | undefined;
  #version = 0;

  constructor(time: ManualClock, random: () => number) {
    this.#time = time;
    this.#random = random;
    this.#calmMs = time.nowMs() + faultsEndMs;
  }

  clientFor(isCutOff: () => boolean) {
    const request = async (apply: () => Lease): Promise<never> => {
      await this.#travel();
      if (isCutOff()) throw new ApiError(0, 'Unreachable', 'the request was lost');
      const response = apply();
      await this.#travel();
      if (isCutOff() || (!this.#isCalm && this.#random() < 0.05))
        throw new ApiError(0, 'Timeout', 'the response was lost');
      return response as never;
    };
    return {
      get: () =>
        request(() => {
          if (this.#lease === undefined) throw new ApiError(404, 'NotFound', 'no lease');
          return this.#lease;
        }),
      create: (_: object, object: object) =>
        request(() => {
          if (this.#lease !== undefined) throw new ApiError(409, 'AlreadyExists', 'there is one');
          return this.#write(object as Lease);
        }),
      mergePatch: (_: object, _namespace: string, _name: string, patch: object) =>
        request(() => {
          const { metadata, spec } = patch as Lease;
          const isNewest = metadata.resourceVersion === this.#lease?.metadata.resourceVersion;
          if (!isNewest) throw new ApiError(409, 'Conflict', 'modified');
          return this.#write({ ...this.#lease!, spec: { ...this.#lease!.spec, ...spec } });
        }),
    };
  }

  get #isCalm(): boolean {
    return this.#time.nowMs() >= this.#calmMs;
  }

  /** Most messages take milliseconds, some take seconds. */
  #travel(): Promise<void> {
    const isQuick = this.#isCalm || this.#random() < 0.9;
    return sleep(this.#time, this.#random() * (isQuick ? 50 : 8000));
  }

  #write(lease: Lease): Lease {
    this.#version += 1;
    this.#lease = { ...lease, metadata: { ...lease.metadata, resourceVersion: String(this.#version) } };
    return this.#lease;
  }
}

/** A replica whose process is restarted when it loses the lease, as a kubelet does. */
class Replica {
  election: LeaderElection;
  readonly #time: ManualClock;
  frozenUntilMs = 0;
  cutOffUntilMs = 0;
  jumpMs = 0;
  isDead = false;

  /** `rate` is the speed of the replica's monotonic clock. */
  constructor(time: ManualClock, server: LeaseServer, name: string, rate: number, random: () => number) {
    this.#time = time;
    const clock: Clock = {
      nowMs: () => time.nowMs() + this.jumpMs,
      monotonicMs: () => time.monotonicMs() * rate,
      after: (delayMs, run) => this.#whenAwake(delayMs / rate, run),
    };
    const client = server.clientFor(() => this.isDead || time.nowMs() < this.cutOffUntilMs);
    const lease = { namespace: 'n', name: 'l' };
    const start = (serial: number): LeaderElection => {
      const identity = `${name}_${serial}`;
      const election = new LeaderElection({ client, clock, random, ...lease, identity, onError: () => {} });
      void election.acquire(new AbortController().signal);
      void election.lost.then(() => {
        this.election = start(serial + 1);
      });
      return election;
    };
    this.election = start(0);
  }

  get leads(): boolean {
    return !this.isDead && this.election.leadsForMs() > 0;
  }

  #whenAwake(delayMs: number, run: () => void): () => void {
    let cancel = this.#time.after(delayMs, () => {
      const frozenMs = this.frozenUntilMs - this.#time.nowMs();
      if (frozenMs > 0) cancel = this.#whenAwake(frozenMs, run);
      else run();
    });
    return () => cancel();
  }
}

describe('LeaderElection', () => {
  it('never has two leaders and eventually has one, despite process, clock and network faults', async () => {
    await fc.assert(
      fc.asyncProperty(fc.array(fault, { maxLength: 8 }), fc.nat(), async (faults, seed) => {
        const time = new ManualClock();
        const startMs = time.nowMs();
        const random = randomFrom(seed);
        const server = new LeaseServer(time, random);
        const replicas = [0.95, 1, 1.05].map((rate, i) => new Replica(time, server, `r${i}`, rate, random));
        for (const { atMs, replica, kind, forMs } of faults) {
          const hit = replicas[replica]!;
          time.after(atMs, () => {
            if (kind === 'crash') hit.isDead = true;
            else if (kind === 'release') void hit.election.release();
            else if (kind === 'freeze') hit.frozenUntilMs = time.nowMs() + forMs;
            else if (kind === 'cutOff') hit.cutOffUntilMs = time.nowMs() + forMs;
            else hit.jumpMs += (forMs % 2 === 0 ? 1 : -1) * forMs * 1000;
          });
        }
        const countLeaders = () => replicas.filter((replica) => replica.leads).length;
        while (time.nowMs() < startMs + faultsEndMs + 45_000 && time.waitingMs.length > 0) {
          time.advance(time.waitingMs[0]!);
          await setImmediate();
          assert.ok(countLeaders() <= 1, `${countLeaders()} leaders after ${time.nowMs() - startMs} ms`);
        }
        const spared = replicas.some((_, i) => !faults.some(({ replica }) => replica === i));
        if (spared) assert.equal(countLeaders(), 1, 'no leader 45 s after the last fault');
      }),
      { numRuns: 60 },
    );
  });
});

/** Seeded generator of numbers in [0, 1) (mulberry32). */
function randomFrom(seed: number): () => number {
  let state = seed;
  return () => {
    state = (state + 0x6d2b79f5) | 0;
    let mixed = Math.imul(state ^ (state >>> 15), 1 | state);
    mixed = (mixed + Math.imul(mixed ^ (mixed >>> 7), 61 | mixed)) ^ mixed;
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32;
  };
}

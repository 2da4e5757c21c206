import assert from 'node:assert/strict';
import { setImmediate } from 'node:timers/promises';
import { sleep } from '../clock.ts';
import { ApiError } from '../errors.ts';
import { ManualClock } from '../testing/manual-clock.ts';
import { LeaderElection } from './leader-election.ts';
import type { Lease } from './lease.ts';

interface Write {
  takesMs: number;
  fails?: boolean;
}

/**
 * Runs one replica for `durationMs`, or until it loses the lease. Its reads succeed at once. Its writes behave as
 * `writes` says, and the last entry also applies to all later writes. The returned times count from the start.
 */
async function elect(writes: readonly Write[], durationMs: number) {
  const clock = new ManualClock();
  const startMs = clock.monotonicMs();
  const elapsedMs = () => clock.monotonicMs() - startMs;
  const writeStartsMs: number[] = [];
  let lease: Lease = { metadata: { name: 'l', resourceVersion: '0' } };
  const write = async (patch: object) => {
    const { takesMs, fails } = writes[writeStartsMs.length] ?? writes.at(-1)!;
    writeStartsMs.push(elapsedMs());
    await sleep(clock, takesMs);
    if (fails) throw new ApiError(0, 'Timeout', 'request timed out');
    lease = { ...(patch as Lease), metadata: { name: 'l', resourceVersion: String(writeStartsMs.length) } };
    return lease as never;
  };
  const client = {
    get: async () => lease as never,
    create: () => assert.fail('the lease exists'),
    mergePatch: (_resource: object, _namespace: string, _name: string, patch: object) => write(patch),
  };
  const names = { namespace: 'n', name: 'l', identity: 'me' };
  const election = new LeaderElection({ client, clock, random: () => 0.5, ...names, onError: () => {} });
  let lostMs: number | undefined;
  void election.lost.then(() => (lostMs = elapsedMs()));
  void election.acquire(new AbortController().signal);
  await setImmediate();
  while (elapsedMs() + (clock.waitingMs[0] ?? Infinity) <= durationMs) {
    clock.advance(clock.waitingMs[0]!);
    await setImmediate();
    if (lostMs !== undefined) break;
  }
  return { writeStartsMs, lostMs, leads: election.leadsForMs() > 0 };
}

describe('the renewal of a lease', () => {
  it('starts 2 s after the previous try began, whether that try acquired, renewed or failed', async () => {
    const writes = [{ takesMs: 1500 }, { takesMs: 500 }, { takesMs: 1000, fails: true }, { takesMs: 100 }];
    assert.deepEqual((await elect(writes, 9000)).writeStartsMs, [0, 2000, 4000, 6000, 8000]);
  });

  it('starts at once after a longer try, so that writes of almost 5 s keep the lease', async () => {
    const { writeStartsMs, lostMs, leads } = await elect([{ takesMs: 4900 }], 60_000);
    assert.deepEqual(writeStartsMs.slice(0, 3), [0, 4900, 9800]);
    assert.deepEqual([lostMs, leads], [undefined, true]);
  });

  it('ends the leadership 10 s after the start of the last successful write', async () => {
    const failures = [{ takesMs: 0, fails: true }, { takesMs: 5000, fails: true }, { takesMs: 60_000 }];
    for (const failure of failures) {
      const { writeStartsMs, lostMs, leads } = await elect([{ takesMs: 4000 }, { takesMs: 4000 }, failure], 60_000);
      assert.deepEqual([writeStartsMs[1], lostMs, leads], [4000, 14_000, false]);
    }
  });
});

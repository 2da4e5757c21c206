import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import pino from 'pino';
import { waitForExits } from './launcher.ts';

describe('the launcher', () => {
  /** Whether rank 0 is killed if it outlasts a rank that exits with `code`. */
  async function killsRank0(code: number, stopping: AbortSignal): Promise<boolean> {
    let isKilled = false;
    const exit = { code, signal: null, logged: undefined, atMs: 0, isLeftover: false };
    // Timers of equal duration fire in order, so the second one follows the launcher's.
    const ended = sleep(1).then(() => sleep(1, { ...exit, rank: 0 }));
    const ranks = [
      { ended, killLeftover: () => void (isKilled = true) },
      { ended: Promise.resolve({ ...exit, rank: 1 }), killLeftover() {} },
    ];
    await waitForExits(ranks, { log: pino({ enabled: false }), stopping }, 1);
    return isKilled;
  }

  it('lets rank 0 finish its final checkpoint while the pod terminates', async () => {
    assert.equal(await killsRank0(143, AbortSignal.abort()), false);
  });

  it('kills leftover ranks after any other exit', async () => {
    assert.equal(await killsRank0(1, AbortSignal.abort()), true);
    assert.equal(await killsRank0(143, new AbortController().signal), true);
  });
});

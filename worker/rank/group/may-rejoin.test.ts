import assert from 'node:assert/strict';
import type { Termination } from '../../errors/termination.ts';
import { mayRejoin } from './may-rejoin.ts';

describe('mayRejoin', () => {
  it('waits only after a retryable failure of another pod, or if invited', () => {
    const config = { rejoin: true, rank: 2, processesPerWorker: 2 };
    const after = (change: Partial<Termination>, isInvited = false, hasTrained = false) =>
      mayRejoin(
        config,
        { class: 'peerLost', reason: 'Unexpected', message: '', blamedRank: 1, ...change },
        { isInvited, hasTrained },
      );
    assert.ok(after({}) && after({ rootClass: 'outOfMemory' }) && after({ class: 'fenced' }, true));
    const exits = [
      { blamedRank: 3 },
      { blamedRank: undefined },
      { rootClass: 'program' },
      { rootClass: 'engineMissing' },
      { class: 'fenced' },
    ] as const;
    for (const change of exits) assert.equal(after(change), false, JSON.stringify(change));
    assert.equal(after({ class: 'deviceFailed' }, true), false);
    assert.equal(after({ rootClass: 'engineMissing' }, false, true), true);
    assert.equal(after({ rootClass: 'program' }, false, true), false);
  });
});

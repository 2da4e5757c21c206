import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { StorageError } from '../storage/storage-error.ts';
import { overdueAfterMs, watchWrite } from './checkpoint-watchdog.ts';

describe('the checkpoint watchdog', () => {
  const isOverdue = async (write: () => Promise<void>) => {
    let overdue = false;
    await watchWrite(Promise.resolve().then(write), 1, () => {
      overdue = true;
    }).catch(() => {});
    await sleep(5);
    return overdue;
  };

  it('reports a late write and a storage failure, and nothing else', async () => {
    assert.equal(await isOverdue(() => sleep(5)), true);
    assert.equal(await isOverdue(() => Promise.reject(new StorageError('full', 'full'))), true);
    assert.equal(await isOverdue(() => Promise.resolve()), false);
    assert.equal(await isOverdue(() => Promise.reject(new Error('non-finite weights'))), false);
  });

  it('allows more time for a larger model', () => {
    assert.deepEqual([overdueAfterMs(120, 0), overdueAfterMs(120, 1e8)], [30_000, 90_000]);
  });
});

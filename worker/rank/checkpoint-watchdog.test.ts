import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { CheckpointWatchdog, overdueAfterMs } from './checkpoint-watchdog.ts';

describe('CheckpointWatchdog', () => {
  it('reports each late checkpoint once, and none that was saved', async () => {
    const overdue: number[] = [];
    const watchdog = new CheckpointWatchdog(
      () => 1,
      (step) => overdue.push(step),
    );
    watchdog.queued(10);
    watchdog.saved(10);
    for (const step of [10, 20, 30, 40]) watchdog.queued(step);
    await sleep(5);
    watchdog.saved(20);
    await sleep(5);
    watchdog.saved(40);
    await sleep(5);
    assert.deepEqual(overdue, [20, 40]);
  });

  it('allows more time for a larger model', () => {
    assert.deepEqual([overdueAfterMs(120, 0), overdueAfterMs(120, 1e8)], [30_000, 90_000]);
  });
});

import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { StorageError } from '../../io/storage/storage-error.ts';
import { gracePeriodProblem, overdueAfterMs, watchWrite } from './checkpoint-watchdog.ts';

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
    assert.deepEqual(
      [overdueAfterMs(120, undefined), overdueAfterMs(120, { parameters: 1e8, layout: { tensors: [] } })],
      [30_000, 90_000],
    );
  });

  it('allows time for the frozen weights, which the first checkpoint of a LoRA job includes', () => {
    const frozen = [{ name: 'base', shape: [8e9], shard: { index: 0, count: 8 } }];
    const built = { parameters: 0, layout: { tensors: [], frozen } };
    assert.deepEqual([overdueAfterMs(120, built, true), overdueAfterMs(120, built, false)], [1_630_000, 30_000]);
  });
});

describe('gracePeriodProblem', () => {
  /** Qwen3-30B-A3B in full at 25 Gbit/s, with the default interval of 100 steps. */
  const job = {
    graceSeconds: 120,
    stepSeconds: 44,
    microBatches: 1,
    writeSeconds: 0,
    intervalSeconds: 4400,
  };

  it('says what a stop takes, and what it would lose', () => {
    assert.match(gracePeriodProblem(job)!, /takes 2 min 12 s or more, .* is 2 min 0 s, .* may lose 1 h 13 min of/);
  });

  it('counts the checkpoint and the rest of a step of several micro-batches', () => {
    const hasProblem = (changes: object) => gracePeriodProblem({ ...job, graceSeconds: 200, ...changes }) !== undefined;
    assert.deepEqual(
      [{}, { writeSeconds: 70 }, { stepSeconds: 132, microBatches: 3 }, { stepSeconds: 132, microBatches: 12 }].map(
        hasProblem,
      ),
      [false, true, true, false],
    );
  });

  it('accepts a job that saves at least every ten minutes, which the default interval does not', () => {
    const ofMinutes = { ...job, stepSeconds: 60 };
    assert.equal(gracePeriodProblem({ ...ofMinutes, intervalSeconds: 600 }), undefined);
    assert.match(gracePeriodProblem({ ...ofMinutes, intervalSeconds: 601 })!, /may lose 11 min/);
    assert.match(gracePeriodProblem({ ...ofMinutes, intervalSeconds: 1800 })!, /may lose 30 min/);
  });

  it('counts whole steps as lost, and advises more checkpoints only if they can help', () => {
    assert.match(gracePeriodProblem({ ...job, stepSeconds: 540, intervalSeconds: 600 })!, /lose 18 min.*everySeconds$/);
    assert.match(gracePeriodProblem({ ...job, stepSeconds: 900, intervalSeconds: 60 })!, /lose 15 min.*template$/);
  });
});

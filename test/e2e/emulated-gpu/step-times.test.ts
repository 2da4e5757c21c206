import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { type Scrape, scrapeUntil } from '../reported-numbers/scrape.ts';
import { EmulatedGpuRig } from './rig.ts';

const program = { module: path.resolve(import.meta.dirname, '../reported-numbers/program.ts') };
const microBatches = 4;
const gateStep = 6;
const minHeldSeconds = 3;
const minWallSeconds = 9;
const minSteps = 40;

describe('step times on emulated GPUs, with clipping, micro-batches and a masked loss @native', function () {
  this.timeout(600_000);
  let rig: EmulatedGpuRig;
  beforeEach(() => void (rig = new EmulatedGpuRig()));
  afterEach(() => rig.close());

  const jobs = { 'without sharding': 'None', 'with Optimizer @slow': 'Optimizer' } as const;
  for (const [name, sharding] of Object.entries(jobs)) {
    it(`add up to the wall time, and show a slow rank as exposed communication, ${name}`, async () => {
      const gate = { step: gateStep, file: path.join(rig.directory, 'gate'), rank: 1 };
      const job = {
        program,
        parameters: { gates: [gate], validationEverySteps: 1_000_000 },
        sharding,
        worldSize: 2,
        microBatchSize: 32,
        globalBatchSize: 2 * microBatches * 32,
        steps: 1_000_000,
        everySteps: 1_000_000,
      };
      const workers = rig.start(await rig.onGpus(job, { delayMs: 0 }));
      const launchedMs = performance.now();
      const secondsOf = (scrape: Scrape, part: string, rank: number) =>
        scrape.sum(`hayate_${part}_seconds_sum`, { rank });

      // Rank 1 waits for the batch of `gateStep` at the start of the step before. An unsharded rank 0 enqueues that
      // whole step meanwhile. A sharded rank 0 stalls in that step's first pass, because each pass reduces gradients.
      const stepsBeforeWait = sharding === 'None' ? gateStep - 1 : gateStep - 2;
      const passesBeforeWait = stepsBeforeWait * microBatches - 1;
      const before = await scrapeUntil(
        workers,
        (scrape) => scrape.sum('hayate_micro_batches_total', { rank: 0 }) >= passesBeforeWait,
      );
      // On a busy machine, the ranks take longer to reach the gate, just as they took longer to start.
      await sleep(Math.max(1000 * minHeldSeconds, (performance.now() - launchedMs) / 8));
      writeFileSync(gate.file, '');
      const after = await scrapeUntil(workers, (scrape) => Math.min(...scrape.values('hayate_step')) > gateStep + 1);
      const during = (part: string, rank: number) => secondsOf(after, part, rank) - secondsOf(before, part, rank);
      // The GPUs still had up to two passes to compute when the wait began.
      assert.ok(during('exposed_communication', 0) > minHeldSeconds / 2, `${during('exposed_communication', 0)} s`);
      assert.ok(during('data_wait', 1) > minHeldSeconds / 2, `${during('data_wait', 1)} s`);

      // A scrape sees the step times with some delay, but never early. The least delayed scrapes near the start and
      // near the end therefore show how much wall time the step times have left out.
      const samples: { wallSeconds: number; missingSeconds: number }[] = [];
      const startedMs = performance.now();
      await scrapeUntil(workers, (scrape) => {
        const wallSeconds = (performance.now() - startedMs) / 1000;
        samples.push({ wallSeconds, missingSeconds: wallSeconds - secondsOf(scrape, 'step', 0) });
        const steps = scrape.sum('hayate_step', { rank: 0 }) - after.sum('hayate_step', { rank: 0 });
        return wallSeconds > minWallSeconds && steps > minSteps;
      });
      const leastDelayed = (some: typeof samples) => some.toSorted((a, b) => a.missingSeconds - b.missingSeconds)[0]!;
      const third = Math.floor(samples.length / 3);
      const first = leastDelayed(samples.slice(0, third));
      const last = leastDelayed(samples.slice(-third));
      const missingShare = (last.missingSeconds - first.missingSeconds) / (last.wallSeconds - first.wallSeconds);
      assert.ok(Math.abs(missingShare) < 0.05, JSON.stringify({ missingShare, first, last }));

      const final = await scrapeUntil(workers, () => true);
      const computed = final.sum('hayate_compute_seconds_total', { rank: 0 });
      const stalled = secondsOf(final, 'data_wait', 0) + secondsOf(final, 'exposed_communication', 0);
      const total = secondsOf(final, 'step', 0);
      assert.ok(computed > 0 && computed + stalled < 1.05 * total, JSON.stringify({ computed, stalled, total }));
    });
  }
});

import { setTimeout as sleep } from 'node:timers/promises';
import { defineTraining } from 'hayate';
import accumulating from './accumulating.ts';

/** Loads one batch in four slowly, so that ranks overtake each other, and a fast pass often follows a slow one. */
export default defineTraining({
  ...accumulating,
  async *data(context) {
    let step = context.startStep;
    for await (const batch of accumulating.data(context) as AsyncIterable<never>) {
      if (++step % 4 === context.rank) await sleep(40);
      yield batch;
    }
  },
  validation: { everySteps: 7, data: () => [{ x: new Float32Array(12 * 16), y: new Float32Array(4 * 16) }] },
});

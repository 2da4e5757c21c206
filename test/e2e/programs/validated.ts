import { defineTraining } from 'hayate';
import small from './small.ts';

const samples = 64;

/** Validates on several batches before the first step. */
export default defineTraining({
  ...small,
  validation: {
    onStart: true,
    data: () => [{ x: new Float32Array(12 * samples), y: new Float32Array(4 * samples) }],
  },
});

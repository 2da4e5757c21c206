import { defineTraining } from 'hayate';
import accumulating from './accumulating.ts';

const step = Number(process.env['HANGS_AT_STEP']);

/** Hangs in a worker that sets HANGS_AT_STEP. Unlike with a parameter, its survivors and its replacement go on. */
export default defineTraining({
  ...accumulating,
  data: (context) =>
    accumulating.data({ ...context, parameters: { batchMs: 0, fault: { rank: context.rank, step, kind: 'hang' } } }),
});

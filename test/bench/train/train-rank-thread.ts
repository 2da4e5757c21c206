import { parentPort } from 'node:worker_threads';
import { serveCompute } from '../../../worker/rank/compute/serve.ts';
import { withoutValidation } from './without-validation.ts';

/** Compute thread entry point: the same as a worker's, but without validation. */
if (parentPort === null) throw new Error('this module must run in a worker thread');
serveCompute(parentPort, withoutValidation);

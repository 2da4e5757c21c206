import { parentPort } from 'node:worker_threads';
import { serveCompute } from '../../../worker/rank/compute/serve.ts';
import { withResidentBatch } from './resident-batch.ts';
import { withoutValidation } from './without-validation.ts';

/** Compute thread entry point for a rank with a device-resident batch. */
if (parentPort === null) throw new Error('this module must run in a worker thread');
serveCompute(parentPort, (opened) => withResidentBatch(withoutValidation(opened)));

import { parentPort } from 'node:worker_threads';
import { serveCompute } from './serve.ts';

/** Entry point of the compute thread. */
if (parentPort === null) throw new Error('this module must run in a worker thread');
serveCompute(parentPort);

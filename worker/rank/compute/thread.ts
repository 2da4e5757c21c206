import { parentPort } from 'node:worker_threads';
import { writeOutputDirectly } from '../../io/thread-output.ts';
import { serveCompute } from './serve.ts';

/** Entry point of the compute thread. */
if (parentPort === null) throw new Error('this module must run in a worker thread');
writeOutputDirectly(process.env);
serveCompute(parentPort);

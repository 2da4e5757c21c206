import { parentPort } from 'node:worker_threads';
import { writeOutputDirectly } from '../../io/thread-output.ts';
import { serveCompute } from './serve.ts';

if (parentPort === null) throw new Error('this module must run in a worker thread');
writeOutputDirectly(process.env);
serveCompute(parentPort);

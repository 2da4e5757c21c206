// Kills the Parquet decoder's process if decoding uses too much memory or CPU time. This check needs its own thread,
// because decoding blocks the main thread.
import { writeSync } from 'node:fs';
import { parentPort } from 'node:worker_threads';
import { formatBytes } from '../../format.ts';
import type { DecodeLimits } from './parquet-decoder.ts';

const cpuMs = () => process.cpuUsage().user / 1000;

function abort(limit: string): void {
  writeSync(2, `decoding exceeded ${limit}\n`);
  process.kill(process.pid, 'SIGKILL');
}

let timer: NodeJS.Timeout | undefined;
/** The main thread sends the limits before each task, and null afterwards. This thread replies once it is watching. */
parentPort?.on('message', (limits: DecodeLimits | null) => {
  clearInterval(timer);
  if (limits === null) return;
  const startBytes = process.memoryUsage.rss();
  const startMs = cpuMs();
  timer = setInterval(() => {
    if (process.memoryUsage.rss() - startBytes > limits.memoryBytes)
      abort(`${formatBytes(limits.memoryBytes)} of memory`);
    if (cpuMs() - startMs > limits.cpuMs) abort(`${Math.ceil(limits.cpuMs)} ms of CPU time`);
  }, 5);
  parentPort?.postMessage('watching');
});

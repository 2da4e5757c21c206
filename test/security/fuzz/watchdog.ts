import { readFileSync, writeSync } from 'node:fs';
import { parentPort } from 'node:worker_threads';

/** An image of the largest accepted size needs most of this. */
const maxBytes = 1.5e9;
const maxCpuSeconds = 60;

/** Includes the Parquet decoder. */
function residentBytes(): number {
  const children = read(`/proc/self/task/${process.pid}/children`).split(' ').filter(Boolean);
  const kibibytes = children.map((pid) => Number(/VmRSS:\s*(\d+)/.exec(read(`/proc/${pid}/status`))?.[1] ?? 0));
  return kibibytes.reduce((sum, each) => sum + 1024 * each, process.memoryUsage.rss());
}

/** A child may exit at any time. */
function read(file: string): string {
  try {
    return readFileSync(file, 'utf8');
  } catch {
    return '';
  }
}

const cpuSeconds = () => process.cpuUsage().user / 1e6;
let current = { input: 'the valid input', startSeconds: cpuSeconds() };
parentPort?.on('message', (input: string) => {
  current = { input, startSeconds: cpuSeconds() };
});
setInterval(() => {
  const [bytes, seconds] = [residentBytes(), cpuSeconds() - current.startSeconds];
  if (bytes <= maxBytes && seconds <= maxCpuSeconds) return;
  writeSync(2, `${bytes} bytes and ${seconds} s for ${current.input}\n`);
  process.kill(process.pid, 'SIGKILL');
}, 20);

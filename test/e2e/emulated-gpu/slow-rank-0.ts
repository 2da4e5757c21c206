/** Preloaded into workers. Delays rank 0 when it reads at least SLOW_READ_BYTES of a model, and when it pins memory. */
import fs from 'node:fs/promises';
import { syncBuiltinESMExports } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';
import { Worker } from 'node:worker_threads';

const delayMs = 1000 * Number(process.env['SLOW_SECONDS']);
const minBytes = Number(process.env['SLOW_READ_BYTES']);

if (JSON.parse(process.env['HAYATE_CONFIG']!).rank === 0) {
  const { open } = fs;
  fs.open = async (file, ...options) => {
    const handle = await open(file, ...options);
    if (!String(file).endsWith('base/model.safetensors')) return handle;
    const read = handle.read.bind(handle) as (...range: unknown[]) => Promise<{ bytesRead: number }>;
    const readSlowly = async (...range: unknown[]) => {
      const result = await read(...range);
      if (result.bytesRead < minBytes) return result;
      console.error(`reading ${result.bytesRead} bytes slowly`);
      return await sleep(delayMs, result);
    };
    return Object.assign(handle, { read: readSlowly });
  };
  syncBuiltinESMExports();

  // oxlint-disable-next-line typescript/unbound-method -- it is called with its own `this` below
  const { postMessage } = Worker.prototype;
  Worker.prototype.postMessage = function (message: { kind?: string }, ...transferred) {
    if (message.kind !== 'pin') return postMessage.call(this, message, ...transferred);
    console.error('pinning slowly');
    setTimeout(() => postMessage.call(this, message), delayMs);
  };
}

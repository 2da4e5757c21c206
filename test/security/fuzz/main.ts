// Usage: main.ts RUNS SEED [READER]. Prints a line for each reader, and is killed if one exceeds a limit.
import { Worker } from 'node:worker_threads';
import * as fc from 'fast-check';
import { readers, server } from './readers.ts';

const [runs, seed, selected = ''] = process.argv.slice(2);
const watchdog = new Worker(new URL('./watchdog.ts', import.meta.url));

for (const [name, { valid, mutation, read }] of Object.entries(readers)) {
  if (selected !== '' && name !== selected) continue;
  await read(Buffer.from(valid));
  let refused = 0;
  for (const [run, mutate] of fc.sample(fc.noBias(mutation), { numRuns: Number(runs), seed: Number(seed) }).entries()) {
    const bytes = Buffer.from(mutate(valid));
    watchdog.postMessage(`${name}, run ${run}, seed ${seed}; the input is in ${server.directory}`);
    await read(bytes).catch(() => refused++);
  }
  console.log(JSON.stringify({ name, refused }));
}
server.close();
process.exit(0);

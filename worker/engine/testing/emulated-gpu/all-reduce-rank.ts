/**
 * The program of a rank that exchanges gradients by the native engine, for all-reduce.test.ts. It knows the commands of
 * gpu-all-reduce.cc.
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { createInterface } from 'node:readline';
import { Worker } from 'node:worker_threads';
import { AllReduceError } from '../../../communication/all-reduce-error.ts';
import type { DevicePlan } from '../../../communication/device/plan.ts';
import { EngineError } from '../../engine.ts';
import type { NcclAllReduce } from '../../native/gpu/all-reduce.ts';
import { openNativeEngine } from '../../native/open.ts';

const engine = openNativeEngine({ device: 'gpu', precision: 'float32' });
const allReduce = engine.allReduce as NcclAllReduce;

function floatsOf(file: string): Float32Array {
  const bytes = readFileSync(file);
  return new Float32Array(bytes.buffer.slice(bytes.byteOffset, bytes.byteOffset + bytes.length));
}

/** Uses another thread, since this one may be blocked by then. */
function cancelLater(afterMs: number): void {
  const source = `const { workerData: [word, afterMs] } = require('node:worker_threads'); setTimeout(() => { word[0] = 1; }, afterMs);`;
  new Worker(source, { eval: true, workerData: [cancelled, afterMs] }).unref();
}

const cancelled = new Int32Array(new SharedArrayBuffer(4));

function connect(uniqueId: string, [rank, worldSize, timeoutMs]: readonly number[]): void {
  const place = { rank: rank as number, worldSize: worldSize as number };
  allReduce.connect(Buffer.from(uniqueId, 'hex'), place, { cancelled, timeoutMs: timeoutMs as number });
}

function sum(from: string, to: string, sizes: readonly number[]): void {
  const localGradients = floatsOf(from);
  const tensor = engine.upload(localGradients, [localGradients.length], 'float32');
  const firstOf = (bucket: number) => sizes.slice(0, bucket).reduce((total, elements) => total + elements, 0);
  for (const bucket of [...sizes.keys()].reverse()) allReduce.start(bucket, tensor, firstOf(bucket));
  for (const bucket of sizes.keys()) allReduce.join(bucket);
  const sums = engine.read(tensor);
  allReduce.check();
  engine.free(tensor);
  writeFileSync(to, sums);
}

function follow([order, first = '', second = '', ...rest]: readonly string[]): string {
  if (order === 'unique-id') return Buffer.from(allReduce.getUniqueId()).toString('hex');
  if (order === 'connect') connect(first, [second, ...rest].map(Number));
  else if (order === 'cancel') cancelLater(Number(first));
  else if (order === 'prepare') allReduce.prepare(JSON.parse(readFileSync(`${first}.json`, 'utf8')) as DevicePlan);
  else if (order === 'sum') sum(first, second, rest.map(Number));
  else if (order === 'windows') return allReduce.hasWindows ? 'open' : 'closed';
  else if (order === 'close') allReduce.close();
  return 'done';
}

for await (const line of createInterface(process.stdin)) {
  try {
    console.log(follow(line.split(' ')));
  } catch (error) {
    if (!(error instanceof AllReduceError || error instanceof EngineError)) throw error;
    console.log(`failed ${error.code} ${error.message.replaceAll('\n', ' ')}`);
  }
}
engine.dispose();

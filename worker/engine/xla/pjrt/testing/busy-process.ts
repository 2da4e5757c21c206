/** A process that ends while XLA is compiling, executing and downloading. Usage: main|worker exit|terminate|signal */
import { once } from 'node:events';
import { isMainThread, parentPort, Worker } from 'node:worker_threads';
import type { BufferId } from '../client.ts';
import { openPjrtClient } from '../open.ts';

const size = 512;
const matrix = `tensor<${size}x${size}xf32>`;

function network(layers: number): string {
  const layer = (_: unknown, i: number) => `%y${i} = stablehlo.dot %x${i}, %x0 : (${matrix}, ${matrix}) -> ${matrix}
    %x${i + 1} = stablehlo.tanh %y${i} : ${matrix}`;
  const body = Array.from({ length: layers }, layer).join('\n');
  return `func.func @main(%x0: ${matrix}) -> ${matrix} { ${body}\n return %x${layers} : ${matrix} }`;
}

function startWork(): void {
  const client = openPjrtClient(process.env['HAYATE_TEST_DEVICE'] === 'gpu' ? 'gpu' : 'cpu', process.env);
  const executable = client.compileSync(network(2), {});
  void client.compile(network(500), {});
  let buffer = client.upload(new Float32Array(size * size), { type: 'f32', shape: [size, size] });
  for (let i = 0; i < 10; i++) {
    [buffer] = client.execute(executable, [buffer]) as [BufferId];
    client.download(buffer, new Float32Array(size * size));
  }
  parentPort?.postMessage('busy');
}

const [thread, ending] = process.argv.slice(2);
if (thread === 'main' || !isMainThread) {
  startWork();
} else {
  for (let i = 0; i < 2; i++) {
    const worker = new Worker(import.meta.filename);
    await once(worker, 'message');
    if (ending === 'terminate') await worker.terminate();
  }
}
if (isMainThread) process.exitCode = 7;
if (ending === 'exit') process.exit();
if (ending === 'signal') process.once('SIGTERM', () => process.exit()).kill(process.pid, 'SIGTERM');

import { openBatches } from '../../worker/data/testing/open-batches.ts';
import { captureBackend, registerWasmLike } from '../../worker/engine/capture/capture-backend.ts';
import { type Tensor, tf, type Variable } from '../../worker/engine/tf.ts';
import { runKernel } from '../../worker/engine/tfjs/kernels/table.ts';
import { MeteredWasm } from '../../worker/engine/tfjs/metered-wasm.ts';
import { loadWasmModule, WasmDevice } from '../../worker/engine/tfjs/wasm.ts';
import { buildLayers } from '../../worker/graph/model.ts';
import { stockLossOf } from '../../worker/graph/testing/stock-loss.ts';
import { stockOptimizer } from '../../worker/graph/testing/stock-optimizer.ts';
import type { TrainingProgram } from '../../worker/program/define.ts';

export interface StockRun {
  program: TrainingProgram;
  parameters: unknown;
  batchSize: number;
  seed: number;
  steps: number;
}

/**
 * Trains with TensorFlow.js's gradient tape and optimizer on the WASM engine's kernels, and counts distinct buffers as
 * the engine does. The first step is excluded because it creates the optimizer state.
 */
export async function runStock({ program, parameters, batchSize, seed, steps }: StockRun) {
  // Select the CPU backend for `buildLayers`. TensorFlow.js would otherwise start a second WASM backend of its own.
  await captureBackend();
  const { backend, backendName } = await openBackend();
  const { model } = await buildLayers({ program, parameters, batchSize, seed });
  const minimizer = stockOptimizer(program.optimizer(parameters));
  const variables = model.trainableWeights.map((weight) => (weight as unknown as { val: Variable }).val);
  const batches = openBatches(program, {
    globalBatchSize: batchSize,
    parameters,
    rank: 0,
    worldSize: 1,
    batchSize,
    seed,
    startStep: 0,
    startSample: 0,
  });
  const seconds: number[] = [];
  await tf.setBackend(backendName);
  let done = 0;
  for await (const batch of batches) {
    if (done === 1) backend.meter.peak = backend.meter.live;
    const started = performance.now();
    const shape = [batchSize, ...(model.inputs[0]?.shape.slice(1) ?? [])] as number[];
    const x = tf.tensor(ArrayBuffer.isView(batch.x) ? batch.x : [], shape);
    const loss = stockLossOf({ program, batchSize }, model, batch);
    minimizer.minimize(() => loss.fn(model.apply(x, { training: true }) as Tensor) as never, false, variables);
    tf.dispose([x, ...loss.fed]);
    seconds.push((performance.now() - started) / 1000);
    done += 1;
    if (done > steps) break;
  }
  await tf.setBackend('cpu');
  return { peakBytes: backend.meter.peak, seconds: seconds.slice(1) };
}

let runs = 0;

/** Opens a new WASM backend, so that the byte counter starts at 0. */
async function openBackend(): Promise<{ backend: MeteredWasm; backendName: string }> {
  const backend = new MeteredWasm(await loadWasmModule());
  const backendName = `measured-stock-${(runs += 1)}`;
  const device = new WasmDevice(backend);
  registerWasmLike(backendName, backend, (...call) => runKernel(device, ...call));
  return { backend, backendName };
}

import { openBatches } from '../../worker/data/testing/open-batches.ts';
import type { EngineSettings } from '../../worker/engine/engine.ts';
import { type Tensor, tf, type Variable } from '../../worker/engine/tf.ts';
import { regularized } from '../../worker/graph/loss/loss.ts';
import { buildModel } from '../../worker/graph/model.ts';
import { stockLossOf } from '../../worker/graph/stock/stock-loss.ts';
import { stockOptimizer } from '../../worker/graph/stock/stock-optimizer.ts';
import type { Batch } from '../../worker/program/define.ts';
import type { StockRun } from './stock-run.ts';
import { openStockBackend } from './stock-tensorflow/backend.ts';

export interface StockNodeRun extends StockRun, EngineSettings {
  warmupSteps: number;
  /** All steps use the same batch, which is copied to the device once. */
  isBatchResident: boolean;
}

/**
 * Trains with stock TensorFlow.js: its gradient tape, optimizer and Node backend (libtensorflow). `windowSeconds` is
 * the mean step time.
 */
export async function runStockNode(run: StockNodeRun) {
  const { program, parameters, batchSize, seed, steps, warmupSteps } = run;
  const backend = openStockBackend(run);
  await tf.setBackend(backend.name);
  const model = await buildModel({ program, parameters, batchSize, seed });
  const minimizer = stockOptimizer(program.optimizer(parameters));
  const variables = model.trainableWeights.map((weight) => (weight as unknown as { val: Variable }).val);
  const input = [batchSize, ...(model.inputs[0]?.shape.slice(1) ?? [])] as number[];
  const load = (batch: Batch) => ({
    x: tf.tensor(ArrayBuffer.isView(batch.x) ? batch.x : [], input),
    loss: stockLossOf({ program, batchSize }, model, batch),
  });
  const batches = openBatches(program, {
    parameters,
    rank: 0,
    worldSize: 1,
    batchSize,
    seed,
    startStep: 0,
    startSample: 0,
  });
  const next = iteratorOf(batches);
  const resident = run.isBatchResident ? load(await next()) : undefined;
  const losses: Tensor[] = [];
  const seconds: number[] = [];
  let begun = 0;
  for (let step = 0; step < warmupSteps + steps; step++) {
    if (step === warmupSteps) {
      losses.at(-1)?.dataSync();
      begun = performance.now();
    }
    const started = performance.now();
    const { x, loss } = resident ?? load(await next());
    const compute = () => {
      const prediction = model.apply(x, { training: true }) as Tensor;
      return regularized(model, loss.fn(prediction)) as never;
    };
    losses.push(minimizer.minimize(compute, true, variables) as Tensor);
    if (resident === undefined) tf.dispose([x, ...loss.fed]);
    seconds.push((performance.now() - started) / 1000);
  }
  losses.at(-1)?.dataSync();
  const windowSeconds = (performance.now() - begun) / 1000 / steps;
  const values = losses.map((loss) => loss.dataSync()[0] as number);
  tf.dispose([losses, resident === undefined ? [] : [resident.x, ...resident.loss.fed]]);
  return { losses: values, seconds: seconds.slice(warmupSteps), windowSeconds };
}

function iteratorOf(batches: AsyncIterable<Batch> | Iterable<Batch>): () => Promise<Batch> {
  const iterator = Symbol.asyncIterator in batches ? batches[Symbol.asyncIterator]() : batches[Symbol.iterator]();
  return async () => {
    const result = await iterator.next();
    if (result.done === true) throw new Error('the program ran out of data');
    return result.value;
  };
}

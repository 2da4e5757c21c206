import '../../../worker/engine/testing/reference-engine.ts';
import { tf } from '../../../worker/engine/tf.ts';
import { buildLayers } from '../../../worker/graph/model.ts';
import { stockLossOf } from '../../../worker/graph/testing/stock-loss.ts';
import type { Batch, BatchData, TrainingProgram } from '../../../worker/program/define.ts';
import { inDoublePrecision } from '../double-precision.ts';
import { modelWeights, referenceLoop, tapeGradients } from '../reference-loop.ts';
import { applyStockLayers } from '../stock-layers.ts';
import { allSteps } from '../train.ts';

/** Reference losses of a program's first steps, computed by stock TensorFlow.js on the CPU backend in float64. */
export async function referenceLosses(
  program: TrainingProgram,
  batchSize: number,
  seed: number,
): Promise<readonly number[]> {
  await tf.setBackend('cpu');
  const { model } = await buildLayers({ program, parameters: {}, batchSize, seed });
  const context = { tf, parameters: {}, rank: 0, worldSize: 1, batchSize, seed, startStep: 0, startSample: 0 };
  return inDoublePrecision(() => {
    const batches = (program.data(context as never) as Iterable<Batch>)[Symbol.iterator]();
    const weights = modelWeights(model);
    const { losses } = referenceLoop(weights, program.optimizer({}), allSteps, () => {
      const batch = batches.next().value as Batch;
      const inputs = model.inputs.map(({ shape, dtype }, at) => {
        const data = ArrayBuffer.isView(batch.x) ? batch.x : batch.x[model.inputNames[at] ?? ''];
        return tf.tensor(data as BatchData, [batchSize, ...(shape.slice(1) as number[])], dtype);
      });
      const loss = stockLossOf({ program, batchSize }, model, batch);
      return tapeGradients(weights, () => loss.fn(applyStockLayers(model, inputs, true)));
    });
    return losses;
  });
}

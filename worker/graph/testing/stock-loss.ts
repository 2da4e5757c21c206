import { type LayersModel, type Tensor, tf } from '../../engine/tf.ts';
import type { Batch, Loss } from '../../program/define.ts';
import { lossTerms, stockLoss } from '../loss/loss.ts';
import type { Mask } from '../loss/masks.ts';
import { divideLocally, sumOfMeans } from '../loss/mean.ts';
import { dataOf, objectiveOf } from '../loss/objective.ts';
import { outputsOf } from '../model.ts';

/** A program's loss for one batch, computed with TensorFlow.js ops only. */
export interface StockLoss {
  /** The batch's targets, on the current backend. */
  fed: readonly Tensor[];
  /** Computes the loss from the model's outputs (logits for cross-entropy losses), without regularization penalties. */
  fn: (outputs: Tensor | Tensor[], masks?: readonly Mask[]) => Tensor;
}

/** If `batch` is omitted, the targets are zeros. */
export function stockLossOf(
  { program, batchSize }: { program: { loss: Loss }; batchSize: number },
  model: LayersModel,
  batch?: Batch,
): StockLoss {
  const shapes = model.outputs.map(({ shape }) => ({ shape: [batchSize, ...(shape.slice(1) as number[])] }));
  const objective = objectiveOf(program.loss, outputsOf(model, shapes), batch);
  const fed = objective.targets.map((target) => {
    const shape = [...target.shape];
    const data = batch === undefined ? undefined : dataOf(batch, target);
    return data === undefined ? tf.zeros(shape, target.dtype) : tf.tensor(data, shape, target.dtype);
  });
  return {
    fed,
    fn: (outputs, masks = []) =>
      sumOfMeans(lossTerms(objective, fed, { scores: [outputs].flat(), masks }, stockLoss), divideLocally),
  };
}

import type { LayersModel, Tensor } from '../../worker/engine/tf.ts';
import { type CallHandler, withTracer } from '../../worker/layers/layer-calls.ts';

const handle: CallHandler = ({ inputs, options }, next) => next(inputs, options);

/** Runs the layers of TensorFlow.js with the masks and options of Keras. See own-models for their tests. */
export function applyStockLayers(model: LayersModel, inputs: Tensor | Tensor[], training: boolean): Tensor | Tensor[] {
  return withTracer({ handle }, () => model.apply(inputs, { training }) as Tensor | Tensor[]);
}

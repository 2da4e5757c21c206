import { onStockBackend, shapeBackends } from '../../engine/capture/capture-backend.ts';
import { type Tensor, tf, type Variable } from '../../engine/tf.ts';
import { regularized } from '../loss/loss.ts';
import { buildModel, type CaptureRequest, exampleFor } from '../model.ts';
import { stockLossOf } from './stock-loss.ts';
import { stockOptimizer } from './stock-optimizer.ts';

/**
 * Peak memory of a stock TensorFlow.js step (`optimizer.minimize`): weights, optimizer state, the batch and everything
 * on the tape. It is computed by running the step with the WASM engine's kernels on a shape-only backend. Returns 0 if
 * TensorFlow.js cannot train the program.
 */
export async function stockPeakBytes<P>(request: CaptureRequest<P>): Promise<number> {
  const { stock } = await shapeBackends();
  const model = await buildModel(request);
  const { optimizer } = request.program;
  const minimizer = stockOptimizer(optimizer(request.parameters));
  const before = stock.meter.live;
  try {
    return onStockBackend(() => {
      const inputs = model.inputs.map((input) =>
        tf.zeros([request.batchSize, ...input.shape.slice(1)] as number[], input.dtype),
      );
      const loss = stockLossOf(request, model, exampleFor(request, model));
      const variables = model.trainableWeights.map((weight) => (weight as unknown as { val: Variable }).val);
      const step = () => {
        minimizer.minimize(
          () => {
            const applied = model.apply(inputs.length === 1 ? (inputs[0] as Tensor) : inputs, { training: true });
            return regularized(model, loss.fn(applied as Tensor | Tensor[])) as never;
          },
          false,
          variables,
        );
      };
      withMeanUnfilled(step); // the first step creates the optimizer's state
      stock.meter.peak = stock.meter.live;
      withMeanUnfilled(step);
      const peak = stock.meter.peak - before;
      tf.dispose([...inputs, ...loss.fed]);
      return peak;
    });
  } catch {
    return 0;
  } finally {
    minimizer.dispose();
    model.dispose();
  }
}

/**
 * Runs `body` with a Mean gradient that allocates the same bytes as the stock one but is faster to trace. The stock
 * gradient fills an input-sized array of ones in JavaScript, which takes seconds for a network with batch
 * normalization, and the values are not needed here.
 */
function withMeanUnfilled(body: () => void): void {
  const original = tf.getGradient('Mean');
  const gradFunc: typeof original.gradFunc = (dy, saved, attrs) => {
    const [x] = saved as [Tensor];
    const axes = new Set(tf.util.parseAxisParam(attrs['axis'] as number | number[], x.shape));
    const spread = () => {
      const kept = tf.reshape(
        dy as Tensor,
        x.shape.map((size, axis) => (axes.has(axis) ? 1 : size)),
      );
      return tf.div(tf.mul(kept, tf.neg(x)), x.size / kept.size);
    };
    return { x: spread };
  };
  tf.unregisterGradient('Mean');
  tf.registerGradient({ ...original, gradFunc });
  try {
    body();
  } finally {
    tf.unregisterGradient('Mean');
    tf.registerGradient(original);
  }
}

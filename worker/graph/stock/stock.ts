import { onStockBackend, shapeBackends } from '../../engine/capture/capture-backend.ts';
import { type Tensor, tf, type Variable } from '../../engine/tf.ts';
import { regularized } from '../loss/loss.ts';
import { buildModel, type CaptureRequest, exampleFor } from '../model.ts';
import { withCheapGradients } from './cheap-gradients.ts';
import { stockLossOf } from './stock-loss.ts';
import { stockOptimizer } from './stock-optimizer.ts';

/**
 * Peak memory of a stock TensorFlow.js step (`optimizer.minimize`): weights, optimizer state, the batch and everything
 * on the tape. It is computed by running the step with the WASM engine's kernels on a shape-only backend. Returns 0 if
 * TensorFlow.js cannot train the program.
 */
export async function stockPeakBytes<P>(request: CaptureRequest<P>): Promise<number> {
  const { stock } = await shapeBackends();
  const model = await buildModel({ ...request, largeWeights: 'deferred' });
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
      withCheapGradients(step); // the first step creates the optimizer's state
      stock.meter.peak = stock.meter.live;
      withCheapGradients(step);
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

import { onBackend, shapeBackends } from '../../engine/capture/capture-backend.ts';
import { override } from '../../engine/override.ts';
import { type Tensor, tf } from '../../engine/tf.ts';
import type { Weight } from '../layers.ts';
import { regularized } from '../loss/loss.ts';
import { buildModel, type CaptureRequest, exampleFor } from '../model.ts';
import { stockLossOf } from './stock-loss.ts';
import { stockOptimizer } from './stock-optimizer.ts';

/**
 * Returns the peak memory of a step in plain TensorFlow.js (`optimizer.minimize`), or 0 if it cannot train the program.
 * The peak covers weights, optimizer state, the batch and the gradient tape. To measure it, the step runs with the WASM
 * engine's kernels on a backend that tracks only shapes.
 */
export async function stockPeakBytes<P>(request: CaptureRequest<P>): Promise<number> {
  const { stock } = await shapeBackends();
  const model = await buildModel({ ...request, largeWeights: 'deferred' });
  const { optimizer } = request.program;
  const minimizer = stockOptimizer(optimizer(request.parameters));
  const before = stock.meter.live;
  try {
    return onBackend('hayate-stock', () => {
      const inputs = model.inputs.map((input) =>
        tf.zeros([request.batchSize, ...input.shape.slice(1)] as number[], input.dtype),
      );
      const loss = stockLossOf(request, model, exampleFor(request, model));
      const variables = (model.trainableWeights as unknown as Weight[]).map(({ val }) => val);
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
      using _gradients = cheapGradients();
      step(); // the first step creates the optimizer's state
      stock.meter.peak = stock.meter.live;
      step();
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
 * Replaces some gradient functions with fakes that allocate the same memory but trace faster. The fakes compute wrong
 * values. They call `tf.neg` only to allocate a temporary tensor of the right size.
 */
function cheapGradients(): Disposable {
  const overrides = new DisposableStack();
  const replace = (kernel: string, gradient: (dy: Tensor, x: Tensor, axis: number[]) => Tensor) =>
    overrides.use(
      override(tf.getGradient(kernel), {
        gradFunc: (dy, [x], attrs) => ({ x: () => gradient(dy as Tensor, x!, attrs['axis'] as number[]) }),
      }),
    );
  // The original gradient of Mean is slow, because it fills an input-sized array with ones in JavaScript.
  replace('Mean', (dy, x, axis) => {
    const kept = x.shape.map((size, at) => (tf.util.parseAxisParam(axis, x.shape).includes(at) ? 1 : size));
    return tf.div(tf.mul(tf.reshape(dy, kept), tf.neg(x)), x.size / dy.size);
  });
  // The original gradient of Tile is slow, because it adds up one slice per tile: thousands of ops per layer norm.
  replace('Tile', (dy, x) => {
    tf.neg(tf.neg(dy));
    return tf.neg(x);
  });
  return overrides;
}

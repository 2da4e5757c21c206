import { type Tensor, tf } from '../../engine/tf.ts';
import type { Decomposition } from './overrides.ts';
import { run } from './rule.ts';

/** The WASM backend broadcasts alpha only along leading axes, so other cases are broadcast explicitly. */
const prelu: Decomposition = ({ x, alpha }) => {
  const [shape, alphaShape] = [x as Tensor, alpha as Tensor].map((tensor) => tensor.shape) as [number[], number[]];
  const first = alphaShape.findIndex((size) => size !== 1);
  const last = first === -1 ? [] : alphaShape.slice(first);
  if (last.join() === shape.slice(shape.length - last.length).join()) return undefined;
  return tf.prelu(x as Tensor, tf.broadcastTo(alpha as Tensor, shape));
};

/** The stock gradient fails without a scale. */
const batchNorm: Decomposition = (inputs, attrs) => {
  if (inputs['scale']) return undefined;
  return run('FusedBatchNorm', { ...inputs, scale: tf.onesLike(inputs['variance'] as Tensor) }, attrs);
};

/** The stock gradient fails for negative axes. */
const product: Decomposition = ({ x }, attrs) => {
  const axis = tf.util.parseAxisParam((attrs['axis'] ?? null) as never, (x as Tensor).shape);
  if (axis.join() === [attrs['axis']].flat().join()) return undefined;
  return run('Prod', { x: x as Tensor }, { ...attrs, axis });
};

/** Workarounds for kernels that fail or return wrong results for certain operands. */
export const operands: Readonly<Record<string, Decomposition>> = {
  FusedBatchNorm: batchNorm,
  Prelu: prelu,
  Prod: product,
  // TensorFlow returns zeros for integers.
  Round: ({ x }) => (x?.dtype === 'float32' ? undefined : tf.cast(x as Tensor, 'int32')),
};

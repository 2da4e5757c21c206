import { type Tensor, tf } from '../../engine/tf.ts';
import { type Attrs, type Decomposition, run } from './rule.ts';

/**
 * Broadcasts PReLU's `alpha` to the input's shape if the WASM backend could not do so. That backend can broadcast
 * `alpha` only along leading axes.
 */
const prelu: Decomposition = ({ x, alpha }) => {
  const [shape, alphaShape] = [x as Tensor, alpha as Tensor].map((tensor) => tensor.shape) as [number[], number[]];
  const first = alphaShape.findIndex((size) => size !== 1);
  const last = first === -1 ? [] : alphaShape.slice(first);
  if (last.join() === shape.slice(shape.length - last.length).join()) return undefined;
  return tf.prelu(x as Tensor, tf.broadcastTo(alpha as Tensor, shape));
};

/**
 * If a batch norm has no `scale` input, supplies a tensor filled with 1. Without a `scale`, TensorFlow.js fails to
 * compute the gradient.
 */
const batchNorm: Decomposition = (inputs, attrs) => {
  if (inputs['scale']) return undefined;
  return run('FusedBatchNorm', { ...inputs, scale: tf.onesLike(inputs['variance'] as Tensor) }, attrs);
};

/** Makes negative axes positive, because TensorFlow.js's gradient fails for negative axes. */
const product: Decomposition = ({ x }, attrs) => {
  const axis = tf.util.parseAxisParam((attrs['axis'] ?? null) as never, (x as Tensor).shape);
  if (axis.join() === [attrs['axis']].flat().join()) return undefined;
  return run('Prod', { x: x as Tensor }, { ...attrs, axis });
};

type Sides = [number, number][];

/** Explicit [before, after] padding per axis, or undefined for 'same' and 'valid'. */
function sidesOf({ pad, dataFormat }: Attrs): Sides | undefined {
  if (typeof pad === 'string') return undefined;
  if (typeof pad !== 'number') return pad as Sides;
  const both: Sides = [
    [pad, pad],
    [pad, pad],
  ];
  return dataFormat === 'NCHW' ? [[0, 0], [0, 0], ...both] : [[0, 0], ...both, [0, 0]];
}

/** Pads the input explicitly and then runs the kernel with 'valid' padding. */
const onPadded =
  (name: string, value = 0): Decomposition =>
  (inputs, attrs) => {
    const sides = sidesOf(attrs);
    if (sides === undefined) return undefined;
    const x = tf.pad(inputs['x'] as Tensor, sides, value);
    return run(name, { ...inputs, x }, { ...attrs, pad: 'valid' });
  };

/** Average pooling that does not count padded elements, like PyTorch's `count_include_pad=False`. */
const mean: Decomposition = ({ x }, attrs) => {
  const sides = sidesOf(attrs);
  if (sides === undefined) return undefined;
  const pooled = (image: Tensor) => run('AvgPool', { x: tf.pad(image, sides) }, { ...attrs, pad: 'valid' });
  return tf.div(pooled(x as Tensor), pooled(tf.onesLike(x as Tensor)));
};

/** Workarounds for kernels that fail or return wrong results for certain operands. */
export const workarounds: Readonly<Record<string, Decomposition>> = {
  // Pad the input of these four kernels with a separate op. Their built-in numeric `pad` is unsafe: TensorFlow.js then
  // swaps the filter's height and width, and the kernel reads the wrong memory.
  AvgPool: mean,
  Conv2D: onPadded('Conv2D'),
  DepthwiseConv2dNative: onPadded('DepthwiseConv2dNative'),
  MaxPool: onPadded('MaxPool', -3.4e38),

  FusedBatchNorm: batchNorm,
  Prelu: prelu,
  Prod: product,
  // Skip the Round kernel for integers, because TensorFlow would return zeros.
  Round: ({ x }) => (x?.dtype === 'float32' ? undefined : tf.cast(x as Tensor, 'int32')),
};

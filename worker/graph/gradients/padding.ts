import { type Tensor, tf } from '../../engine/tf.ts';
import type { Attrs, Decomposition } from './overrides.ts';
import { run } from './rule.ts';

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

/** Average pooling that excludes the padding from the count. */
const mean: Decomposition = ({ x }, attrs) => {
  const sides = sidesOf(attrs);
  if (sides === undefined) return undefined;
  const pooled = (image: Tensor) => run('AvgPool', { x: tf.pad(image, sides) }, { ...attrs, pad: 'valid' });
  return tf.div(pooled(x as Tensor), pooled(tf.onesLike(x as Tensor)));
};

/**
 * Convolution and pooling with numeric padding, as in PyTorch. With such padding, TensorFlow.js confuses the filter's
 * height and width, which makes the engines read the wrong memory.
 */
export const padding: Readonly<Record<string, Decomposition>> = {
  AvgPool: mean,
  Conv2D: onPadded('Conv2D'),
  DepthwiseConv2dNative: onPadded('DepthwiseConv2dNative'),
  MaxPool: onPadded('MaxPool', -3.4e38),
};

import { type Tensor, tf } from '../../engine/tf.ts';
import type { Attrs, OwnKernel } from './own-kernel.ts';
import { run } from './rule.ts';

type Sides = [number, number][];

/** The rows and columns that a kernel is to add on each side; undefined where it is told 'same' or 'valid'. */
function sidesOf({ pad, dataFormat }: Attrs): Sides | undefined {
  if (typeof pad === 'string') return undefined;
  if (typeof pad !== 'number') return pad as Sides;
  const both: Sides = [
    [pad, pad],
    [pad, pad],
  ];
  return dataFormat === 'NCHW' ? [[0, 0], [0, 0], ...both] : [[0, 0], ...both, [0, 0]];
}

/** Calls the kernel on an image that has the padding already. */
const onPadded =
  (name: string, value = 0): OwnKernel =>
  (inputs, attrs) => {
    const sides = sidesOf(attrs);
    if (sides === undefined) return undefined;
    const x = tf.pad(inputs['x'] as Tensor, sides, value);
    return run(name, { ...inputs, x }, { ...attrs, pad: 'valid' });
  };

/** The mean of the elements that are no padding. */
const mean: OwnKernel = ({ x }, attrs) => {
  const sides = sidesOf(attrs);
  if (sides === undefined) return undefined;
  const pooled = (image: Tensor) => run('AvgPool', { x: tf.pad(image, sides) }, { ...attrs, pad: 'valid' });
  return tf.div(pooled(x as Tensor), pooled(tf.onesLike(x as Tensor)));
};

/**
 * Convolutions and poolings that are padded by a number, as in PyTorch. TensorFlow.js takes the filter's height for its width then, and the
 * engines read other memory.
 */
export const padding: Readonly<Record<string, OwnKernel>> = {
  AvgPool: mean,
  Conv2D: onPadded('Conv2D'),
  DepthwiseConv2dNative: onPadded('DepthwiseConv2dNative'),
  MaxPool: onPadded('MaxPool', -3.4e38),
};

import { tf } from '../../engine/tf.ts';
import { type GradientRule, type RuleContext, run, unbroadcast } from './rule.ts';

type Image = [number, number, number, number];

const ruleOf =
  (name: 'Conv2D' | 'DepthwiseConv2dNative'): GradientRule =>
  (context) => {
    const { dy, input, inputShape, attrs } = context;
    const { strides, pad, dimRoundingMode } = attrs;
    const isDilated = [attrs['dilations'] ?? 1].flat().some((size) => size !== 1);
    const window = { strides, pad, dimRoundingMode, dataFormat: 'NHWC', ...(name !== 'Conv2D' && { dilations: 1 }) };
    const gradients = isDilated
      ? dilatedGradients(name, context)
      : {
          x: () =>
            run(`${name}BackpropInput`, { dy, filter: input('filter') }, { ...window, inputShape: inputShape('x') }),
          filter: () =>
            run(`${name}BackpropFilter`, { x: input('x'), dy }, { ...window, filterShape: inputShape('filter') }),
        };
    return { ...gradients, bias: () => unbroadcast(dy, inputShape('bias')) };
  };

/**
 * Computes the gradients of a dilated convolution, which TensorFlow.js lacks. Space-to-batch splits the input into
 * subsampled images, such as the even and odd positions for dilation 2. Each image needs only an undilated convolution.
 */
function dilatedGradients(name: string, { dy, input, inputShape, attrs }: RuleContext) {
  const { sizes, pads, rest } = spaceToBatchParams(name, inputShape('x'), inputShape('filter'), attrs);
  const subsampledDy = () => tf.spaceToBatchND(dy, sizes, rest);
  const window = { strides: 1, pad: 'valid', dataFormat: 'NHWC', dilations: 1 };
  return {
    x: () => {
      const [n, height, width, channels] = inputShape('x') as Image;
      const [high, wide] = sizes as [number, number];
      const [padded, beside] = [height, width].map(
        (size, axis) => size + (pads[axis]?.[0] ?? 0) + (pads[axis]?.[1] ?? 0),
      );
      const thinned = [n * high * wide, (padded as number) / high, (beside as number) / wide, channels];
      const inputs = { dy: subsampledDy(), filter: input('filter') };
      return tf.batchToSpaceND(run(`${name}BackpropInput`, inputs, { ...window, inputShape: thinned }), sizes, pads);
    },
    filter: () => {
      const inputs = { x: tf.spaceToBatchND(input('x'), sizes, pads), dy: subsampledDy() };
      return run(`${name}BackpropFilter`, inputs, { ...window, filterShape: inputShape('filter') });
    },
  };
}

/**
 * Returns the arguments for space-to-batch. In the result, `sizes` is the dilation, `pads` is the padding of the input,
 * and `rest` is the padding of the output. The paddings make height and width divisible by the dilation.
 */
function spaceToBatchParams(name: string, x: number[], filter: number[], attrs: RuleContext['attrs']) {
  const { strides, pad, dimRoundingMode, dilations } = attrs as Readonly<
    Record<'strides' | 'pad' | 'dimRoundingMode' | 'dilations', never>
  >;
  const shapes = [x as Image, filter as Image] as const;
  const isDepthwise = name !== 'Conv2D';
  const window = tf.backend_util.computeConv2DInfo(...shapes, strides, dilations, pad, dimRoundingMode, isDepthwise);
  const { top, bottom, left, right } = window.padInfo;
  const sizes = [window.dilationHeight, window.dilationWidth];
  const missing = [window.inHeight + top + bottom, window.inWidth + left + right].map((size, axis) => {
    const by = sizes[axis] as number;
    return (by - (size % by)) % by;
  }) as [number, number];
  const pads = [
    [top, bottom + missing[0]],
    [left, right + missing[1]],
  ];
  return { sizes, pads, rest: missing.map((size) => [0, size]) };
}

export const convolution: GradientRule = ruleOf('Conv2D');
export const depthwiseConvolution: GradientRule = ruleOf('DepthwiseConv2dNative');

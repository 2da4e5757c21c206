import { override } from '../../engine/override.ts';
import { type Tensor, tf } from '../../engine/tf.ts';
import type { Call, LayerCall, Tensors } from '../../layers/call.ts';

/** GELU is x · cdf(x) (Hendrycks and Gimpel, 2016). `pdf` is the derivative of `cdf`. */
interface Gelu {
  cdf: (x: Tensor) => Tensor;
  pdf: (x: Tensor, cdf: Tensor) => Tensor;
}

interface Activation {
  getClassName?: () => string;
  apply: (x: Tensor) => Tensor;
}

const linear = 2 * Math.sqrt(2 / Math.PI);
const cubic = 0.044715 * linear;

const variants: Readonly<Record<string, Gelu>> = {
  gelu: {
    cdf: (x) => tf.add(tf.mul(tf.erf(tf.mul(x, Math.SQRT1_2)), 0.5), 0.5),
    pdf: (x) => tf.mul(tf.exp(tf.mul(tf.mul(x, -0.5), x)), (2 * Math.PI) ** -0.5),
  },
  // The tanh approximation of GELU, rewritten with the identity (1 + tanh(u)) / 2 = sigmoid(2u).
  gelu_new: {
    cdf: (x) => tf.sigmoid(tf.mul(x, tf.add(tf.mul(tf.mul(x, cubic), x), linear))),
    pdf: (x, cdf) => tf.mul(tf.mul(cdf, tf.sub(1, cdf)), tf.add(tf.mul(tf.mul(x, 3 * cubic), x), linear)),
  },
};

/** Calls a layer so that its GELU, if it has one, saves only its input. TensorFlow.js's GELU saves three tensors. */
export function callWithGelu({ layer, inputs, options }: LayerCall, next: Call): Tensors {
  const activated = layer as { activation?: Activation };
  const { activation } = activated;
  const variant = variants[activation?.getClassName?.() ?? ''];
  if (activation === undefined || variant === undefined) return next(inputs, options);
  if (layer.getClassName() !== 'Dense') {
    using _gelu = override(activation, { apply: (x) => gelu(x, variant) });
    return next(inputs, options);
  }
  // Apply GELU outside of the dense layer. Otherwise the layer would not fuse its bias into the matmul.
  using _linear = override(activated, { activation: { getClassName: () => 'linear', apply: (x) => x } });
  return gelu(next(inputs, options) as Tensor, variant);
}

function gelu(input: Tensor, { cdf, pdf }: Gelu): Tensor {
  return tf.customGrad((_input, save) => {
    (save as (tensors: Tensor[]) => void)([input]);
    const gradFunc = (dy: Tensor, saved: Tensor[]) => {
      const [x] = saved as [Tensor];
      const probability = cdf(x);
      return tf.mul(dy, tf.add(probability, tf.mul(x, pdf(x, probability))));
    };
    return { value: tf.mul(input, cdf(input)), gradFunc };
  })(input);
}

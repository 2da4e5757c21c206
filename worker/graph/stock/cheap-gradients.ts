import { type Tensor, tf } from '../../engine/tf.ts';

type Gradient = (dy: Tensor, x: Tensor, attrs: Readonly<Record<string, unknown>>) => Tensor;

function keepDims(dy: Tensor, x: Tensor, axis: unknown): Tensor {
  const axes = new Set(tf.util.parseAxisParam(axis as number | number[], x.shape));
  return tf.reshape(
    dy,
    x.shape.map((size, at) => (axes.has(at) ? 1 : size)),
  );
}

/** `tf.neg` stands for any temporary of the same size. */
const gradients: Readonly<Record<string, Gradient>> = {
  // The stock gradient fills an input-sized array of ones in JavaScript.
  Mean: (dy, x, { axis }) => tf.div(tf.mul(keepDims(dy, x, axis), tf.neg(x)), x.size / dy.size),
  // The stock gradient adds one slice per tile to zeros: thousands of ops for each layer normalization.
  Tile: (dy, x) => {
    tf.neg(tf.neg(dy));
    return tf.neg(x);
  },
};

/** Runs `body` with gradients that allocate as much as the stock ones, but trace faster and have wrong values. */
export function withCheapGradients(body: () => void): void {
  const originals = Object.keys(gradients).map((name) => tf.getGradient(name));
  const replace = (config: (typeof originals)[number]) => {
    tf.unregisterGradient(config.kernelName);
    tf.registerGradient(config);
  };
  for (const original of originals) {
    const gradient = gradients[original.kernelName] as Gradient;
    replace({ ...original, gradFunc: (dy, [x], attrs) => ({ x: () => gradient(dy as Tensor, x as Tensor, attrs) }) });
  }
  try {
    body();
  } finally {
    originals.forEach(replace);
  }
}

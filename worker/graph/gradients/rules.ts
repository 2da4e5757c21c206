import { type Tensor, tf } from '../../engine/tf.ts';
import { attention } from './attention.ts';
import { convolution, depthwiseConvolution } from './convolution-rules.ts';
import { missingRules } from './missing-rules.ts';
import { resizeRules } from './resize-rules.ts';
import { type GradientRule, run, unbroadcast } from './rule.ts';

/** Broadcasts the gradient of a reduction along the reduced axes. */
function broadcastGradient(dy: Tensor, shape: number[], axes: number | number[] | undefined, factor: number): Tensor {
  const reduced = new Set(tf.util.parseAxisParam(axes ?? shape.map((_, axis) => axis), shape));
  const scaled = factor === 1 ? dy : tf.mul(dy, factor);
  const kept = tf.reshape(
    scaled,
    shape.map((size, axis) => (reduced.has(axis) ? 1 : size)),
  );
  return tf.tile(
    kept,
    shape.map((size, axis) => (reduced.has(axis) ? size : 1)),
  );
}

function reducedSize(shape: number[], axes: number | number[] | undefined): number {
  return tf.util
    .parseAxisParam(axes ?? shape.map((_, axis) => axis), shape)
    .reduce((n, axis) => n * (shape[axis] as number), 1);
}

const matmul: GradientRule = ({ dy, input, inputShape }) => ({
  a: () => tf.matMul(dy, input('b'), false, true),
  b: () => tf.matMul(input('a'), dy, true, false),
  bias: () => unbroadcast(dy, inputShape('bias')),
});

/** One kernel computes all three gradients. It runs when the first of them is needed. */
const batchNorm: GradientRule = ({ dy, input, output, attrs }) => {
  let gradients: Tensor[] | undefined;
  const all = () =>
    (gradients ??= tf
      .engine()
      .runKernel<Tensor[]>(
        'BatchNormTrainingGrad',
        { dy, x: input('x'), gamma: input('gamma'), mean: output(1), variance: output(2) },
        { epsilon: attrs['epsilon'] as number },
      ));
  // y does not depend on the moving statistics, but their gradients are requested if a layer is used twice. The zeros
  // are pruned later.
  const none = (name: string) => () => tf.zerosLike(input(name));
  return {
    x: () => all()[0] as Tensor,
    gamma: () => all()[1] as Tensor,
    beta: () => all()[2] as Tensor,
    movingMean: none('movingMean'),
    movingVariance: none('movingVariance'),
  };
};

/** Splits the gradient evenly between tied elements. TensorFlow.js gives the full gradient to each. */
const extremum: GradientRule = ({ dy, input, inputShape, output, attrs }) => ({
  x: () => {
    const shape = inputShape('x');
    const given = (attrs['reductionIndices'] ?? attrs['axis']) as number[] | undefined; // Max or Min
    const axes = tf.util.parseAxisParam(given ?? [...shape.keys()], shape);
    const kept = shape.map((size, axis) => (axes.includes(axis) ? 1 : size));
    const chosen = tf.cast(tf.equal(input('x'), tf.reshape(output(), kept)), 'float32');
    return tf.mul(chosen, tf.div(tf.reshape(dy, kept), tf.sum(chosen, axes, true)));
  },
});

/** Sums over all tiles in one op. TensorFlow.js uses two ops per tile. */
const tile: GradientRule = ({ dy, inputShape, attrs }) => ({
  x: () => {
    const shape = inputShape('x');
    const repetitions = attrs['reps'] as number[];
    const parts = shape.flatMap((size, axis) => [
      { size: repetitions[axis] as number, isRepetition: true },
      { size, isRepetition: false },
    ]);
    const long = parts.filter(({ size }) => size > 1);
    const repeated = long.flatMap(({ isRepetition }, axis) => (isRepetition ? [axis] : []));
    const split = tf.reshape(
      dy,
      long.map(({ size }) => size),
    );
    return tf.reshape(repeated.length === 0 ? split : tf.sum(split, repeated), shape);
  },
});

/** Gradient rules by kernel name. They override TensorFlow.js rules that are wrong, slower or retain more tensors. */
export const gradientRules: ReadonlyMap<string, GradientRule> = new Map<string, GradientRule>([
  ...missingRules,
  ...resizeRules,
  ['Attention', attention],
  ['BatchNormTraining', batchNorm],
  ['Conv2D', convolution],
  ['DepthwiseConv2dNative', depthwiseConvolution],
  ['Max', extremum],
  ['Min', extremum],
  ['Relu', ({ dy, output }) => ({ x: () => run('ReluGrad', { dy, y: output() }) })],
  ['Relu6', ({ dy, output }) => ({ x: () => run('ReluGrad', { dy, y: output() }, { limit: 6 }) })],
  [
    'AvgPool',
    ({ dy, inputShape, attrs }) => ({ x: () => run('AvgPoolGrad', { dy }, { ...attrs, inputShape: inputShape('x') }) }),
  ],
  [
    'Sum',
    ({ dy, inputShape, attrs }) => ({
      x: () => broadcastGradient(dy, inputShape('x'), attrs['axis'] as number[] | undefined, 1),
    }),
  ],
  [
    'Mean',
    ({ dy, inputShape, attrs }) => {
      const axes = attrs['axis'] as number[] | undefined;
      return { x: () => broadcastGradient(dy, inputShape('x'), axes, 1 / reducedSize(inputShape('x'), axes)) };
    },
  ],
  ['Tile', tile],
  [
    'SoftmaxCrossEntropy',
    ({ dy, input, inputShape }) => ({
      logits: () => {
        const gradient = run('SoftmaxCrossEntropyGrad', { dy, logits: input('logits'), labels: input('labels') });
        const hasMask = inputShape('mask').length > 0;
        return hasMask ? tf.mul(gradient, tf.reshape(input('mask'), [-1, 1])) : gradient;
      },
    }),
  ],
]);

/** Rules for fused ops without an activation, by tape name. TensorFlow.js would compute all their gradients at once. */
export const fusedRules: ReadonlyMap<string, { rule: GradientRule; inputs: readonly string[] }> = new Map([
  ['fusedConv2d__op', { rule: convolution, inputs: ['x', 'filter', 'bias'] }],
  ['fusedMatMul__op', { rule: matmul, inputs: ['a', 'b', 'bias'] }],
]);

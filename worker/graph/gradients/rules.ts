import { elementsOf } from '../../engine/tensor.ts';
import { type Tensor, tf } from '../../engine/tf.ts';
import { attention } from './attention.ts';
import { convolution, depthwiseConvolution } from './convolution-rules.ts';
import { resizeRules } from './resize-rules.ts';
import { type GradientRule, type RuleContext, run, unbroadcast } from './rule.ts';

/** The axes of a reduction (Max calls them `reductionIndices`), and the shape of its result with `keepDims`. */
function reducedAxes({ inputShape, attrs }: RuleContext): { axes: number[]; kept: number[] } {
  const shape = inputShape('x');
  const axes = tf.util.parseAxisParam((attrs['reductionIndices'] ?? attrs['axis'] ?? null) as number[], shape);
  return { axes, kept: shape.map((size, axis) => (axes.includes(axis) ? 1 : size)) };
}

const reduction =
  (isMean: boolean): GradientRule =>
  (context) => ({
    x: () => {
      const { axes, kept } = reducedAxes(context);
      const repetitions = context.inputShape('x').map((size, axis) => (axes.includes(axis) ? size : 1));
      const count = isMean ? elementsOf(repetitions) : 1;
      return tf.tile(tf.reshape(count === 1 ? context.dy : tf.mul(context.dy, 1 / count), kept), repetitions);
    },
  });

const matmul: GradientRule = ({ dy, input, inputShape }) => ({
  a: () => tf.matMul(dy, input('b'), false, true),
  b: () => tf.matMul(input('a'), dy, true, false),
  bias: () => unbroadcast(dy, inputShape('bias')),
});

/** A single kernel computes the gradients of x, gamma and beta. It runs when the first gradient is requested. */
const batchNorm: GradientRule = ({ dy, input, output, attrs }) => {
  let gradients: Tensor[] | undefined;
  const gradient = (index: number) => () => {
    const inputs = { dy, x: input('x'), gamma: input('gamma'), mean: output(1), variance: output(2) };
    gradients ??= tf
      .engine()
      .runKernel<Tensor[]>('BatchNormTrainingGrad', inputs, { epsilon: attrs['epsilon'] as number });
    return gradients[index]!;
  };
  // If a layer is used twice, the gradient tape also requests gradients for the moving statistics. The output does not
  // depend on those statistics, so return zeros, which are pruned later.
  const none = (name: string) => () => tf.zerosLike(input(name));
  return {
    x: gradient(0),
    gamma: gradient(1),
    beta: gradient(2),
    movingMean: none('movingMean'),
    movingVariance: none('movingVariance'),
  };
};

/** The gradient of Max and Min. Ties split the gradient evenly. TensorFlow.js gives each tied element all of it. */
const extremum: GradientRule = (context) => ({
  x: () => {
    const { axes, kept } = reducedAxes(context);
    const chosen = tf.cast(tf.equal(context.input('x'), tf.reshape(context.output(), kept)), 'float32');
    return tf.mul(chosen, tf.div(tf.reshape(context.dy, kept), tf.sum(chosen, axes, true)));
  },
});

/** The gradient of Tile. It sums over all tiles in one op, whereas TensorFlow.js uses two ops per tile. */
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

type Scan = { axis: number; exclusive?: boolean; reverse?: boolean };

/** The gradient of a cumulative sum is the cumulative sum in the opposite direction. */
const reverseCumsum = (dy: Tensor, attrs: Readonly<Record<string, unknown>>) => {
  const { axis, exclusive, reverse } = attrs as unknown as Scan;
  return tf.cumsum(dy, axis, exclusive, !reverse);
};

/** Scatters the gradient to the top-k positions. All other positions get 0. */
const topK: GradientRule = ({ dy, inputShape, output }) => ({
  x: () => {
    const shape = inputShape('x');
    const [length, count] = [shape, dy.shape].map((sizes) => sizes.at(-1)) as [number, number];
    const rows = dy.size / count;
    const firsts = tf.tensor2d(
      Int32Array.from({ length: rows }, (_, row) => row * length),
      [rows, 1],
      'int32',
    );
    const indices = tf.reshape(tf.add(tf.reshape(output(1), [rows, count]), firsts), [-1]);
    return tf.reshape(tf.unsortedSegmentSum(tf.reshape(dy, [-1]), indices as never, rows * length), shape);
  },
});

/** The gradient of a gather with `batchDims`. TensorFlow.js's version is slower, and supports only one batch axis. */
export const batchedGather: GradientRule = ({ dy, input, inputShape, attrs }) => ({
  x: () => {
    const shape = inputShape('x');
    const indices = input('indices');
    const [axis = 0] = tf.util.parseAxisParam(attrs['axis'] as number, shape);
    const { batchSize, outerSize, dimSize, sliceSize } = tf.backend_util.segment_util.collectGatherOpShapeInfo(
      { dataId: {}, dtype: 'float32', shape },
      indices,
      axis,
      attrs['batchDims'] as number,
    );
    const firsts = tf.reshape(tf.range(0, batchSize * dimSize, dimSize, 'int32'), [batchSize, 1]);
    const rowIndices = tf.reshape(tf.add(tf.reshape(indices, [batchSize, -1]), firsts), [-1]);
    const rows = tf.transpose(tf.reshape(dy, [batchSize, outerSize, -1, sliceSize]), [0, 2, 1, 3]);
    const sums = tf.unsortedSegmentSum(tf.reshape(rows, [indices.size, -1]), rowIndices as never, batchSize * dimSize);
    return tf.reshape(tf.transpose(tf.reshape(sums, [batchSize, dimSize, outerSize, sliceSize]), [0, 2, 1, 3]), shape);
  },
});

const diagonal: GradientRule = ({ dy, inputShape }) => ({
  x: () => {
    const length = Math.sqrt(dy.size);
    const masked = tf.mul(tf.reshape(dy, [length, length]), tf.eye(length));
    return tf.reshape(tf.sum(masked, 1), inputShape('x'));
  },
});

const softmaxCrossEntropy: GradientRule = ({ dy, input }) => ({
  logits: () => run('SoftmaxCrossEntropyGrad', { dy, logits: input('logits'), labels: input('labels') }),
});

/** Gradient rules by kernel name. They apply where the gradient of TensorFlow.js is missing, wrong or inefficient. */
export const gradientRules: Readonly<Record<string, GradientRule>> = {
  ...resizeRules,
  Attention: attention,
  AvgPool: ({ dy, inputShape, attrs }) => ({
    x: () => run('AvgPoolGrad', { dy }, { ...attrs, inputShape: inputShape('x') }),
  }),
  BatchNormTraining: batchNorm,
  Conv2D: convolution,
  Cumprod: ({ dy, input, output, attrs }) => ({
    x: () => tf.divNoNan(reverseCumsum(tf.mul(dy, output()), attrs), input('x')),
  }),
  Cumsum: ({ dy, attrs }) => ({ x: () => reverseCumsum(dy, attrs) }),
  DepthwiseConv2dNative: depthwiseConvolution,
  Diag: diagonal,
  Max: extremum,
  Mean: reduction(true),
  Min: extremum,
  Relu: ({ dy, output }) => ({ x: () => run('ReluGrad', { dy, y: output() }) }),
  Relu6: ({ dy, output }) => ({ x: () => run('ReluGrad', { dy, y: output() }, { limit: 6 }) }),
  SoftmaxCrossEntropy: softmaxCrossEntropy,
  Sum: reduction(false),
  Tile: tile,
  TopK: topK,
};

/** Rules for fused ops without an activation. Unlike TensorFlow.js, they compute each input's gradient separately. */
export const fusedRules: ReadonlyMap<string, { rule: GradientRule; inputs: readonly string[] }> = new Map([
  ['fusedConv2d__op', { rule: convolution, inputs: ['x', 'filter', 'bias'] }],
  ['fusedMatMul__op', { rule: matmul, inputs: ['a', 'b', 'bias'] }],
]);

/** For these ops, TensorFlow.js does not sum the gradient over broadcast axes, so the caller must do the sum. */
export const needsUnbroadcast: ReadonlySet<string> = new Set([
  'BatchMatMul',
  'Maximum',
  'Minimum',
  'SquaredDifference',
]);

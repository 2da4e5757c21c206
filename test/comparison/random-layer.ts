import type { Choice } from './choice.ts';
import type { LayerSpec } from './test-case.ts';

type Config = Record<string, unknown>;
type ConfigGenerator = (choice: Choice, shape: readonly number[]) => Config;

const activations =
  'elu selu relu relu6 linear sigmoid hardSigmoid softplus softsign tanh softmax logSoftmax gelu gelu_new mish swish'.split(
    ' ',
  );
/** Omits zeros: a zero kernel and bias would make all outputs equal, so the argmax would be arbitrary. */
const initializers = [
  ...'glorotNormal glorotUniform heNormal heUniform identity leCunNormal leCunUniform ones'.split(' '),
  ...'orthogonal randomNormal randomUniform truncatedNormal varianceScaling'.split(' '),
  { className: 'Constant', config: { value: 0.3 } },
];
const regularizers = ['l1l2', { className: 'L1L2', config: { l1: 0, l2: 0.1 } }];

const constraints = [
  { className: 'MaxNorm', config: { maxValue: 0.5, axis: 0 } },
  { className: 'MinMaxNorm', config: { minValue: 0.6, maxValue: 0.9, rate: 0.7, axis: 0 } },
  'nonNeg',
  'unitNorm',
];

const units = (choice: Choice) => choice.of([1, 1, 2, 3, 4, 5, 7, choice.of([16, 33, 70])]);
const activation = (choice: Choice) => choice.of(activations);
const initializer = (choice: Choice) => choice.of(initializers);
const regularizer = (choice: Choice) => choice.of(regularizers);

const weights = (choice: Choice, kernel = 'kernel'): Config => ({
  ...choice.some(0.5, { activation: () => activation(choice) }),
  ...choice.some(0.25, {
    useBias: () => false,
    [`${kernel}Initializer`]: () => initializer(choice),
    biasInitializer: () => choice.of(['ones', 'randomNormal']),
    [`${kernel}Regularizer`]: () => regularizer(choice),
    biasRegularizer: () => regularizers[1],
  }),
  ...choice.some(0.1, { [`${kernel}Constraint`]: () => choice.of(constraints), biasConstraint: () => 'nonNeg' }),
});

/** Either one size for all axes or one per axis. */
const sizes = (choice: Choice, axes: number, options = [1, 2, 3]): unknown => {
  return choice.chance(0.6) ? choice.of(options) : Array.from({ length: axes }, () => choice.of(options));
};

const convolution =
  (axes: number, specific: (choice: Choice) => Config = (choice) => ({ filters: units(choice) })): ConfigGenerator =>
  (choice) => ({
    ...specific(choice),
    kernelSize: sizes(choice, axes),
    ...weights(choice),
    ...choice.some(0.4, { strides: () => sizes(choice, axes), padding: () => 'same' }),
  });

const pooling =
  (axes: number): ConfigGenerator =>
  (choice) => ({
    poolSize: sizes(choice, axes),
    ...choice.some(0.5, { strides: () => sizes(choice, axes), padding: () => 'same' }),
  });

/** Avoids strides with 'same' padding: TensorFlow.js shifts the 3D windows if strides skip part of the padded input. */
const ofVolumes =
  (draw: ConfigGenerator): ConfigGenerator =>
  (choice, shape) => {
    const { strides, ...config } = draw(choice, shape);
    return config['padding'] === 'same' || strides === undefined ? config : { ...config, strides };
  };

const recurrentConfig = (choice: Choice): Config => ({
  units: choice.of([1, 2, 3, 5]),
  ...weights(choice),
  ...choice.some(0.2, {
    recurrentInitializer: () => initializer(choice),
    recurrentRegularizer: () => regularizer(choice),
  }),
});

const sequence = (choice: Choice): Config => ({
  ...choice.some(0.4, { returnSequences: () => true }),
  ...choice.some(0.2, { goBackwards: () => true }),
});

const gated: ConfigGenerator = (choice) => ({
  ...recurrentConfig(choice),
  ...choice.some(0.2, { recurrentActivation: () => choice.of(['sigmoid', 'tanh']) }),
  ...sequence(choice),
});
/** Only simpleRNN gets dropout: other recurrent layers sample masks they never use, and bare cells sample only once. */
const simple: ConfigGenerator = (choice) => ({
  ...recurrentConfig(choice),
  ...choice.some(0.2, { dropout: () => 0.3, recurrentDropout: () => 0.3 }),
  ...sequence(choice),
});
const cell = (choice: Choice): LayerSpec => ({
  kind: choice.of(['simpleRNNCell', 'gruCell', 'lstmCell']),
  config: recurrentConfig(choice),
});

/** The variance of a few values can be near 0. The default epsilon of 0.001 would amplify rounding errors 30-fold. */
const epsilon = 0.1;

const none: ConfigGenerator = () => ({});
const rate: ConfigGenerator = (choice) => ({ rate: choice.of([0.2, 0.5]) });

/** Config generators by layer kind. These accept any input shape; those in `byAxes` need a specific number of axes. */
const anyShape: Readonly<Record<string, ConfigGenerator>> = {
  activation: (choice) => ({ activation: activation(choice) }),
  alphaDropout: rate,
  batchNormalization: (choice, shape) => ({
    epsilon,
    ...choice.some(0.2, {
      axis: () => choice.of(shape.map((_, axis) => axis + 1)),
      center: () => false,
      momentum: () => 0.5,
      movingMeanInitializer: () => 'ones',
      gammaInitializer: () => initializer(choice),
      betaRegularizer: () => regularizers[1],
    }),
    ...choice.some(0.05, { scale: () => false }),
  }),
  dense: (choice) => ({ units: units(choice), ...weights(choice) }),
  dropout: rate,
  elu: none,
  flatten: none,
  gaussianDropout: rate,
  gaussianNoise: () => ({ stddev: 0.3 }),
  layerNormalization: (choice) => ({
    epsilon,
    ...choice.some(0.2, {
      center: () => false,
      scale: () => false,
      gammaInitializer: () => 'randomUniform',
      betaInitializer: () => 'ones',
    }),
  }),
  leakyReLU: (choice) => choice.some(0.5, { alpha: () => 0.1 }),
  permute: (_, shape) => ({ dims: [...shape.keys()].map((axis) => ((axis + 1) % shape.length) + 1) }),
  prelu: (choice, shape) => ({
    alphaInitializer: 'randomUniform',
    ...choice.some(0.4, { sharedAxes: () => choice.of([[1], [...shape.keys()].slice(0, -1).map((axis) => axis + 1)]) }),
  }),
  reLU: (choice) => choice.some(0.4, { maxValue: () => 6 }),
  rescaling: () => ({ scale: 0.5, offset: 0.1 }),
  reshape: (choice, shape) => {
    const size = shape.reduce((product, axis) => product * axis, 1);
    const first = choice.of([1, 2, 3, 4].filter((divisor) => size % divisor === 0));
    return { targetShape: choice.of([[first, size / first], [size], [first, 1, size / first]]) };
  },
  softmax: () => ({ axis: -1 }),
  thresholdedReLU: () => ({ theta: 0.2 }),
};

const byAxes: Readonly<Record<number, Readonly<Record<string, ConfigGenerator>>>> = {
  1: { repeatVector: (choice) => ({ n: choice.of([1, 2, 3]) }) },
  2: {
    averagePooling1d: (choice) => ({ poolSize: choice.of([1, 2]), ...choice.some(0.5, { padding: () => 'same' }) }),
    bidirectional: (choice) => ({
      layer: { kind: choice.of(['simpleRNN', 'gru', 'lstm']), config: gated(choice, []) },
      ...choice.some(0.5, { mergeMode: () => choice.of(['sum', 'mul', 'ave', 'concat']) }),
    }),
    conv1d: convolution(1),
    globalAveragePooling1d: none,
    globalMaxPooling1d: none,
    gru: gated,
    lstm: gated,
    masking: none,
    maxPooling1d: (choice) => ({ poolSize: choice.of([1, 2]), ...choice.some(0.5, { padding: () => 'same' }) }),
    rnn: (choice) => ({
      cell: choice.chance(0.7)
        ? cell(choice)
        : { kind: 'stackedRNNCells', config: { cells: [cell(choice), cell(choice)] } },
      ...sequence(choice),
    }),
    simpleRNN: simple,
    spatialDropout1d: rate,
    timeDistributed: (choice) => ({ layer: { kind: 'dense', config: { units: units(choice), ...weights(choice) } } }),
  },
  3: {
    averagePooling2d: pooling(2),
    conv2d: convolution(2),
    conv2dTranspose: convolution(2),
    cropping2D: (choice) => ({
      cropping: choice.of([
        1,
        [
          [1, 0],
          [0, 1],
        ],
      ]),
    }),
    depthwiseConv2d: convolution(2, (choice) => choice.some(0.5, { depthMultiplier: () => 2 })),
    globalAveragePooling2d: none,
    globalMaxPooling2d: none,
    maxPooling2d: pooling(2),
    separableConv2d: convolution(2, (choice) => ({
      filters: units(choice),
      ...choice.some(0.3, { depthMultiplier: () => 2, depthwiseRegularizer: () => regularizer(choice) }),
    })),
    timeDistributed: (choice) => ({
      layer: { kind: 'conv1d', config: { filters: 2, kernelSize: 1, ...weights(choice) } },
    }),
    upSampling2d: (choice) => ({
      ...choice.some(0.7, {
        size: () =>
          choice.of([
            [2, 2],
            [1, 3],
          ]),
      }),
      ...choice.some(0.3, { interpolation: () => 'bilinear' }),
    }),
    zeroPadding2d: (choice) =>
      choice.some(0.5, {
        padding: () =>
          choice.of([
            2,
            [
              [1, 0],
              [0, 2],
            ],
          ]),
      }),
  },
  4: {
    averagePooling3d: ofVolumes(pooling(3)),
    conv3d: ofVolumes(convolution(3)),
    conv3dTranspose: ofVolumes(convolution(3)),
    convLstm2d: (choice) => ({ filters: 2, kernelSize: choice.of([1, 2]), ...weights(choice), ...sequence(choice) }),
    maxPooling3d: ofVolumes(pooling(3)),
  },
};

/** Layers that merge two tensors of the same shape. */
const merging: Readonly<Record<string, ConfigGenerator>> = {
  add: none,
  average: none,
  concatenate: (choice, shape) => choice.some(0.5, { axis: () => choice.of(shape.map((_, axis) => axis + 1)) }),
  dot: (choice, shape) => ({ axes: choice.of([-1, shape.length]), ...choice.some(0.2, { normalize: () => true }) }),
  maximum: none,
  minimum: none,
  multiply: none,
};

/** A random layer for samples of `shape`, biased towards layers specific to that number of axes. */
export function randomLayer(choice: Choice, shape: readonly number[]): LayerSpec {
  const specific = byAxes[shape.length] ?? {};
  const [kinds, merges] = choice.chance(0.12)
    ? [merging, true]
    : [choice.chance(0.6) && shape.length > 1 ? specific : { ...anyShape, ...specific }, false];
  const kind = choice.of(Object.keys(kinds));
  const config = (kinds[kind] as ConfigGenerator)(choice, shape);
  if (!merges) return { kind, config };
  // A zero bias would tie with the zeros that a ReLU produces on the other branch.
  const uneven = { biasInitializer: 'randomNormal' };
  const side = (): LayerSpec[] => [{ kind: 'dense', config: { units: shape.at(-1), ...weights(choice), ...uneven } }];
  return { kind, config, branches: [choice.chance(0.4) ? [] : side(), side()] };
}

/** A dense output layer, sometimes followed by a reshape. It has the given activation with the given probability. */
export function randomHead(choice: Choice, outputActivation: string, probability: number): LayerSpec[] {
  const dense = {
    kind: 'dense',
    config: { units: choice.of([1, 2, 3, 5]), ...choice.some(probability, { activation: () => outputActivation }) },
  };
  const after: Readonly<Record<string, LayerSpec[]>> = {
    nothing: [],
    flatten: [{ kind: 'flatten', config: {} }],
    permute: [{ kind: 'permute', config: { dims: [2, 1, 3] } }],
  };
  return [dense, ...(after[choice.weighted({ nothing: 6, flatten: 1, permute: 1 })] ?? [])];
}

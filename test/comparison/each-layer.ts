import type { LayerSpec, TestCase } from './test-case.ts';

type Config = LayerSpec['config'];

/** Sample shapes. */
const [vector, sequence, image, volume] = [[4], [4, 3], [6, 5, 4], [4, 5, 4, 2]];

const recurrent = (units: number): Config[] => [
  { units },
  { units, returnSequences: true },
  { units, goBackwards: true, useBias: false },
  { units, unroll: true },
  { units, recurrentActivation: 'sigmoid', activation: 'relu', implementation: 2 },
];
const activations =
  'elu selu relu relu6 linear sigmoid hardSigmoid softplus softsign tanh softmax logSoftmax gelu gelu_new mish swish';
const cell = (kind: string): LayerSpec => ({ kind, config: { units: 2 } });
const filters = (kernelSize: unknown, ...others: Config[]): Config[] => {
  const config = { filters: 3, kernelSize };
  return [{}, { padding: 'same' }, { strides: 2 }, { padding: 'same', strides: 2, useBias: false }, ...others].map(
    (each) => ({ ...config, ...each }),
  );
};
const pool: Config[] = [
  {},
  { padding: 'same' },
  { poolSize: 3, strides: 1 },
  { poolSize: 3, strides: 2, padding: 'same' },
];
const first = { dataFormat: 'channelsFirst' };

/** Every layer kind, with an input shape and the options that affect its result. */
export const eachLayer: readonly (readonly [kind: string, input: readonly number[], configs: readonly Config[]])[] = [
  ['activation', vector, activations.split(' ').map((activation) => ({ activation }))],
  ['alphaDropout', vector, [{ rate: 0.3 }]],
  ['averagePooling1d', sequence, [{ poolSize: 2 }, { poolSize: 2, strides: 1, padding: 'same' }]],
  ['averagePooling2d', image, [...pool, first]],
  ['averagePooling3d', volume, [...pool, first]],
  [
    'batchNormalization',
    image,
    [{}, { scale: false }, { center: false }, { axis: 1 }, { scale: false, center: false, axis: 2 }],
  ],
  ['batchNormalization', volume, [{}, { scale: false }]],
  [
    'bidirectional',
    sequence,
    ['sum', 'mul', 'ave', 'concat'].map((mergeMode) => ({
      layer: { kind: 'lstm', config: { units: 2, returnSequences: true } },
      mergeMode,
    })),
  ],
  ['conv1d', [7, 3], filters(2, { dilationRate: 2 }, { padding: 'causal' })],
  ['conv2d', image, filters([2, 3], { dilationRate: 2 }, { dilationRate: [1, 2], padding: 'same' }, first)],
  ['conv2dTranspose', image, filters([2, 3], first)],
  ['conv3d', volume, filters(2, { dilationRate: 2 }, first)],
  ['conv3dTranspose', volume, filters(2, first)],
  [
    'convLstm2d',
    [2, 4, 4, 2],
    [
      { filters: 2, kernelSize: 2 },
      { filters: 2, kernelSize: 2, returnSequences: true, padding: 'same' },
    ],
  ],
  [
    'cropping2D',
    image,
    [
      { cropping: 1 },
      {
        cropping: [
          [1, 0],
          [0, 2],
        ],
        ...first,
      },
    ],
  ],
  [
    'dense',
    sequence,
    [{ units: 3 }, { units: 1, useBias: false, activation: 'tanh' }, { units: 2, kernelRegularizer: 'l1l2' }],
  ],
  [
    'depthwiseConv2d',
    image,
    [
      { kernelSize: 2 },
      { kernelSize: 3, depthMultiplier: 2, padding: 'same' },
      { kernelSize: 2, dilationRate: 2 },
      { kernelSize: 2, ...first },
    ],
  ],
  ['dropout', sequence, [{ rate: 0.5 }, { rate: 0.5, noiseShape: [2, 1, 3] }]],
  ['elu', vector, [{}]],
  ['flatten', image, [{}, first]],
  ['gaussianDropout', vector, [{ rate: 0.3 }]],
  ['gaussianNoise', vector, [{ stddev: 0.3 }]],
  ['globalAveragePooling1d', sequence, [{}]],
  ['globalAveragePooling2d', image, [{}, first]],
  ['globalMaxPooling1d', sequence, [{}]],
  ['globalMaxPooling2d', image, [{}, first]],
  ['gru', sequence, recurrent(2)],
  ['layerNormalization', image, [{}, { scale: false }, { center: false }, { axis: [1, 3] }]],
  ['leakyReLU', vector, [{}, { alpha: 0.1 }]],
  ['lstm', sequence, [...recurrent(2), { units: 2, unitForgetBias: false }]],
  ['masking', sequence, [{}, { maskValue: 1 }]],
  ['maxPooling1d', sequence, [{ poolSize: 2 }, { poolSize: 2, strides: 1, padding: 'same' }]],
  ['maxPooling2d', image, [...pool, first]],
  ['maxPooling3d', volume, [...pool, first]],
  ['permute', image, [{ dims: [3, 1, 2] }]],
  ['prelu', image, [{ alphaInitializer: 'randomUniform' }, { alphaInitializer: 'ones', sharedAxes: [1, 2] }]],
  ['reLU', vector, [{}, { maxValue: 0.5 }]],
  ['repeatVector', vector, [{ n: 3 }]],
  ['rescaling', image, [{ scale: 0.5, offset: 1 }]],
  ['reshape', image, [{ targetShape: [5, -1] }]],
  [
    'rnn',
    sequence,
    [
      ...['simpleRNNCell', 'gruCell', 'lstmCell'].map((kind) => ({ cell: cell(kind) })),
      { cell: { kind: 'stackedRNNCells', config: { cells: [cell('gruCell'), cell('lstmCell')] } } },
    ],
  ],
  [
    'separableConv2d',
    image,
    filters([2, 3], { depthMultiplier: 2 }, { dilationRate: 2 }, { ...first, useBias: false }),
  ],
  // Dropout is tested only here: for other recurrent layers, TensorFlow.js samples masks that it never uses.
  ['simpleRNN', sequence, [...recurrent(2), { units: 2, dropout: 0.3, recurrentDropout: 0.3 }]],
  ['softmax', sequence, [{ axis: -1 }]],
  ['spatialDropout1d', sequence, [{ rate: 0.3 }]],
  ['thresholdedReLU', vector, [{ theta: 0.2 }]],
  [
    'timeDistributed',
    image,
    [
      { layer: { kind: 'dense', config: { units: 3 } } },
      { layer: { kind: 'conv1d', config: { filters: 2, kernelSize: 2 } } },
      { layer: { kind: 'batchNormalization', config: {} } },
    ],
  ],
  ['upSampling2d', image, [{}, { size: [1, 3], interpolation: 'bilinear' }, first]],
  [
    'zeroPadding2d',
    image,
    [
      {},
      {
        padding: [
          [1, 0],
          [0, 2],
        ],
        ...first,
      },
    ],
  ],
  ...['add', 'average', 'concatenate', 'maximum', 'minimum', 'multiply'].map((kind) => [kind, sequence, [{}]] as const),
  ['concatenate', sequence, [{ axis: 1 }]],
  ['dot', sequence, [{ axes: 1 }, { axes: -1, normalize: true }]],
];

/** Layers that take integer inputs and must therefore come first. */
export const firstLayers: readonly (readonly [kind: string, input: readonly number[], configs: readonly Config[]])[] = [
  [
    'embedding',
    [4],
    [
      { inputDim: 5, outputDim: 3 },
      { inputDim: 5, outputDim: 3, maskZero: true },
    ],
  ],
];

/** Unsupported layers and their error messages. */
export const unsupportedLayers: readonly (readonly [
  kind: string,
  input: readonly number[],
  config: Config,
  why: RegExp,
])[] = [
  ['resizing', image, { height: 3, width: 4 }, /^resizing\w+ cannot be trained: .* resize images in data/],
  ['randomWidth', image, { factor: 0.5 }, /^random_width\w+ cannot be trained: .* change the width of images in data/],
  ['centerCrop', image, { height: 3, width: 2 }, /^CropAndResize .* has no gradient; write cropping2D/],
  ['softmax', sequence, {}, /^the layer softmax\w+: .*; write softmax\(\{ axis: -1 \}\)/],
  ['categoryEncoding', vector, { numTokens: 5 }, /^category_encoding\w+ cannot be trained: .* or use embedding/],
  [
    'separableConv2d',
    image,
    { filters: 3, kernelSize: 2, ...first },
    /^the layer separable_conv2d\w+: .*; write dataFormat: 'channelsLast', or useBias: false/,
  ],
  ['elu', vector, { alpha: 0.5 }, /alpha value \(0\.5\) is not supported by the ELU layer/],
];

const merging = new Set(['add', 'average', 'concatenate', 'dot', 'maximum', 'minimum', 'multiply']);

/** Puts the layer between two dense layers so that gradients flow through it. `isFirst` omits the leading one. */
export function testCaseFor(kind: string, input: readonly number[], config: Config, isFirst = false): TestCase {
  const dense = { kind: 'dense', config: { units: input.at(-1), biasInitializer: 'randomNormal' } };
  const branches = merging.has(kind) ? { branches: [[], [dense]] } : {};
  return {
    seed: 3,
    batchSize: 2,
    input,
    ...(isFirst && { indicesBelow: 5 }),
    layers: [...(isFirst ? [] : [dense]), { kind, config, ...branches }, { kind: 'dense', config: { units: 2 } }],
    loss: 'custom',
    optimizer: { kind: 'sgd', learningRate: 0.05 },
    recycling: true,
    singleRank: false,
  };
}

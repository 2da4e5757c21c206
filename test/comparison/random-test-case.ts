import '../../worker/engine/testing/reference-engine.ts';
import type { Tf } from '../../worker/engine/tf.ts';
import type { OptimizerOptions } from '../../worker/program/define.ts';
import { Choice } from './choice.ts';
import { randomHead, randomLayer } from './random-layer.ts';
import { finalActivation, type LayerSpec, shapeAfter, type TestCase } from './test-case.ts';

/** Limits the activations per sample, because the reference runs in plain JavaScript. */
const maxElements = 400;

/** Layers that usually have weights. */
const weighted = new Set(
  'batchNormalization bidirectional conv1d conv2d conv2dTranspose convLstm2d dense depthwiseConv2d embedding gru layerNormalization lstm prelu rnn separableConv2d simpleRNN timeDistributed'.split(
    ' ',
  ),
);

const outputActivations: Readonly<Partial<Record<TestCase['loss'], string>>> = {
  softmaxCrossEntropy: 'softmax',
  sparseSoftmaxCrossEntropy: 'softmax',
  sigmoidCrossEntropy: 'sigmoid',
  kullbackLeiblerDivergence: 'softmax',
  meanSquaredLogarithmicError: 'softplus',
  poisson: 'softplus',
};

/** Losses that are meaningful for a single output unit. */
const singleUnitLosses: ReadonlySet<string> = new Set([
  'softmaxCrossEntropy',
  'sigmoidCrossEntropy',
  'meanSquaredError',
  'custom',
  'meanAbsoluteError',
  'meanSquaredLogarithmicError',
  'huber',
  'logCosh',
  'hinge',
  'squaredHinge',
  'poisson',
]);

const crossEntropies = ['softmaxCrossEntropy', 'sparseSoftmaxCrossEntropy', 'sigmoidCrossEntropy'] as const;
const otherLosses = [
  ...(['meanAbsoluteError', 'meanAbsolutePercentageError', 'meanSquaredLogarithmicError', 'huber', 'logCosh'] as const),
  ...(['hinge', 'squaredHinge', 'kullbackLeiblerDivergence', 'poisson'] as const),
  ...(['cosineProximity', 'cosineDistance'] as const),
];

/** Generates test case `index` of `seed`: two or three layers with irregular sizes, and a random loss and optimizer. */
export function randomTestCase(tf: Tf, seed: number, index: number): TestCase {
  const choice = new Choice(seed, index);
  const size = () => choice.of([1, 2, 3, 4, 5, 6]);
  const axes = Number(choice.weighted({ 1: 3, 2: 3, 3: 5, 4: 1 }));
  const embeds = axes < 3 && choice.chance(0.12);
  const input = Array.from({ length: axes }, (_, axis) => (axis === axes - 1 ? choice.of([1, 2, 3, 5]) : size()));
  const embedding = { kind: 'embedding', config: { inputDim: 5, outputDim: choice.of([1, 3]) } };
  const loss = choice.of([...crossEntropies, 'meanSquaredError', 'custom', choice.of(otherLosses)] as const);
  const layers: LayerSpec[] = embeds ? [embedding] : [];
  const add = (...more: LayerSpec[]) => {
    const shape = shapeAfter(tf, input, [...layers, ...more]);
    const fits = shape !== undefined && shape.length > 0 && shape.every((axis) => axis > 0);
    if (fits && shape.reduce((product, axis) => product * axis, 1) <= maxElements) layers.push(...more);
  };
  const layerCount = choice.of([2, 3]);
  for (let tries = 0; layers.length < layerCount && tries < 20; tries++) {
    add(randomLayer(choice, shapeAfter(tf, input, layers) ?? input));
  }
  const weighs = layers.some(({ kind, branches }) => branches !== undefined || weighted.has(kind));
  const outputActivation = outputActivations[loss];
  const isCrossEntropy = crossEntropies.some((each) => each === loss);
  if (outputActivation !== undefined && (!isCrossEntropy || choice.chance(0.7)))
    add(...randomHead(choice, outputActivation, isCrossEntropy ? 0.7 : 1));
  else if (!weighs || choice.chance(0.3)) add({ kind: 'dense', config: { units: choice.of([1, 3]) } });
  const isOneClass = shapeAfter(tf, input, layers)?.at(-1) === 1;
  const isUnfit =
    (isOneClass && !singleUnitLosses.has(loss)) ||
    (!isCrossEntropy && outputActivation !== undefined && finalActivation(layers) !== outputActivation);
  const second = {
    layer: { kind: 'dense', config: { units: choice.of([1, 2, 3]) } },
    loss: choice.of(['softmaxCrossEntropy', 'meanSquaredError'] as const),
    weight: 0.5,
  };
  const settings = choice.some(0.2, {
    labelSmoothing: () => 0.1,
    classWeight: () => ({ 0: 2, 1: 0.5 }),
    weight: () => 0.7,
  });
  return {
    seed: choice.of([1, 2, 3, 4, 5, 6, 7]),
    batchSize: choice.of([1, 2, 3, 5]),
    input,
    ...(embeds && { indicesBelow: 5 }),
    layers,
    loss: isUnfit ? 'meanSquaredError' : loss,
    ...(isCrossEntropy && !isUnfit && { lossSettings: settings }),
    ...(choice.chance(0.15) && { isWeighted: true }),
    ...(!embeds && choice.chance(0.12) && { second }),
    ...randomUpdate(choice),
    recycling: choice.chance(0.8),
    singleRank: choice.chance(0.3),
  };
}

/** Epsilon is large: with the default, a rounding error of 1e-9 in a zero gradient would cause a full-size update. */
function randomUpdate(choice: Choice): Pick<TestCase, 'optimizer' | 'microBatches'> {
  const learningRate = choice.of([0.001, 0.01, 0.05]);
  const epsilon = 0.01;
  const base = choice.of<() => OptimizerOptions>([
    () => ({ kind: 'sgd', learningRate }),
    () => ({ kind: 'momentum', learningRate, momentum: 0.9, nesterov: choice.chance(0.5) }),
    () => ({
      kind: choice.of(['adam', 'adamw']),
      learningRate,
      epsilon,
      ...choice.some(0.3, { beta1: () => 0.8, beta2: () => 0.99 }),
    }),
    () => ({
      kind: 'rmsprop',
      learningRate,
      epsilon,
      ...choice.some(0.4, { decay: () => 0.8, momentum: () => 0.5, centered: () => true }),
    }),
    () => ({ kind: 'adagrad', learningRate, ...choice.some(0.3, { initialAccumulatorValue: () => 0.3 }) }),
  ])();
  const { microBatches, ...options } = choice.some(0.2, {
    learningRate: () => ({
      peak: learningRate,
      warmupSteps: choice.of([0, 2]),
      decay: choice.of(['cosine', 'linear', { milestones: [2, 4], gamma: 0.5 }]),
    }),
    clip: () => choice.of([{ value: 0.01 }, { norm: 0.1 }, { globalNorm: 0.1 }]),
    weightDecay: () => choice.of([0.1, { rate: 0.1, except: ['*e*'] }]),
    microBatches: () => 2,
  });
  return { optimizer: { ...base, ...options }, ...(typeof microBatches === 'number' && { microBatches }) };
}

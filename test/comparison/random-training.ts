import '../../worker/engine/tfjs/cpu.ts';
import type { Tf } from '../../worker/engine/tf.ts';
import type { OptimizerOptions } from '../../worker/program/define.ts';
import { Choice } from './choice.ts';
import { closingActivation, type Described, type DescribedLayer, shapeAfter } from './described.ts';
import { randomEnding, randomLayer } from './random-layer.ts';

/** What a sample may hold behind any layer: plain TensorFlow.js computes it in JavaScript. */
const maxElements = 400;

/** Layers that have weights, mostly. */
const weighted = new Set(
  'batchNormalization bidirectional conv1d conv2d conv2dTranspose convLstm2d dense depthwiseConv2d embedding gru layerNormalization lstm prelu rnn separableConv2d simpleRNN timeDistributed'.split(
    ' ',
  ),
);

const closings: Readonly<Partial<Record<Described['loss'], string>>> = {
  softmaxCrossEntropy: 'softmax',
  sparseSoftmaxCrossEntropy: 'softmax',
  sigmoidCrossEntropy: 'sigmoid',
  kullbackLeiblerDivergence: 'softmax',
  meanSquaredLogarithmicError: 'softplus',
  poisson: 'softplus',
};

/** Losses that tell something of one number a row. */
const ofOneClass: ReadonlySet<string> = new Set([
  'softmaxCrossEntropy',
  'sigmoidCrossEntropy',
  'meanSquaredError',
  'own',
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

/** Training number `index` of those that `seed` stands for: two or three layers, odd sizes, everything else drawn too. */
export function randomTraining(tf: Tf, seed: number, index: number): Described {
  const choice = new Choice(seed, index);
  const size = () => choice.of([1, 2, 3, 4, 5, 6]);
  const axes = Number(choice.weighted({ 1: 3, 2: 3, 3: 5, 4: 1 }));
  const embeds = axes < 3 && choice.chance(0.12);
  const input = Array.from({ length: axes }, (_, axis) => (axis === axes - 1 ? choice.of([1, 2, 3, 5]) : size()));
  const embedding = { kind: 'embedding', config: { inputDim: 5, outputDim: choice.of([1, 3]) } };
  const loss = choice.of([...crossEntropies, 'meanSquaredError', 'own', choice.of(otherLosses)] as const);
  const layers: DescribedLayer[] = embeds ? [embedding] : [];
  const add = (...more: DescribedLayer[]) => {
    const shape = shapeAfter(tf, input, [...layers, ...more]);
    const fits = shape !== undefined && shape.length > 0 && shape.every((axis) => axis > 0);
    if (fits && shape.reduce((product, axis) => product * axis, 1) <= maxElements) layers.push(...more);
  };
  const wanted = choice.of([2, 3]);
  for (let tries = 0; layers.length < wanted && tries < 20; tries++) {
    add(randomLayer(choice, shapeAfter(tf, input, layers) ?? input));
  }
  const weighs = layers.some(({ kind, ways }) => ways !== undefined || weighted.has(kind));
  const closing = closings[loss];
  const isCrossEntropy = crossEntropies.some((each) => each === loss);
  if (closing !== undefined && (!isCrossEntropy || choice.chance(0.7)))
    add(...randomEnding(choice, closing, isCrossEntropy ? 0.7 : 1));
  else if (!weighs || choice.chance(0.3)) add({ kind: 'dense', config: { units: choice.of([1, 3]) } });
  const isOneClass = shapeAfter(tf, input, layers)?.at(-1) === 1;
  const isUnfit =
    (isOneClass && !ofOneClass.has(loss)) ||
    (!isCrossEntropy && closing !== undefined && closingActivation(layers) !== closing);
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
    optimizer: randomOptimizer(choice),
    recycling: choice.chance(0.8),
    alone: choice.chance(0.3),
  };
}

/** Epsilons are large: with the usual ones a gradient of 0 that rounding makes 1e-9 would move a weight by the whole rate. */
function randomOptimizer(choice: Choice): OptimizerOptions {
  const learningRate = choice.of([0.001, 0.01, 0.05]);
  const epsilon = 0.01;
  const own = choice.of<() => OptimizerOptions>([
    () => ({ kind: 'sgd', learningRate }),
    () => ({ kind: 'momentum', learningRate, momentum: 0.9, nesterov: choice.chance(0.5) }),
    () => ({
      kind: choice.of(['adam', 'adamw', 'lamb']),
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
  return {
    ...own,
    ...choice.some(0.2, {
      learningRate: () => ({
        peak: learningRate,
        warmupSteps: choice.of([0, 2]),
        decay: choice.of(['cosine', 'linear', { milestones: [2, 4], gamma: 0.5 }]),
      }),
      clip: () => choice.of([{ value: 0.01 }, { norm: 0.1 }, { globalNorm: 0.1 }]),
      weightDecay: () => choice.of([0.1, { rate: 0.1, except: ['*e*'] }]),
      gradientAccumulationSteps: () => 2,
    }),
  };
}

/** Each built-in loss, with its other names in TensorFlow.js Layers and Keras. */
const kerasNames = {
  softmaxCrossEntropy: ['categoricalCrossentropy', 'categorical_crossentropy'],
  sparseSoftmaxCrossEntropy: ['sparseCategoricalCrossentropy', 'sparse_categorical_crossentropy'],
  sigmoidCrossEntropy: ['binaryCrossentropy', 'binary_crossentropy', 'bce', 'BCE'],
  meanSquaredError: ['mean_squared_error', 'mse', 'MSE'],
  meanAbsoluteError: ['mean_absolute_error', 'mae', 'MAE'],
  meanAbsolutePercentageError: ['mean_absolute_percentage_error', 'mape', 'MAPE'],
  meanSquaredLogarithmicError: ['mean_squared_logarithmic_error', 'msle', 'MSLE'],
  huber: ['huber_loss'],
  logCosh: ['logcosh', 'log_cosh'],
  hinge: [],
  squaredHinge: ['squared_hinge'],
  categoricalHinge: ['categorical_hinge'],
  kullbackLeiblerDivergence: ['kl_divergence', 'kullback_leibler_divergence', 'kld', 'KLD'],
  poisson: [],
  cosineProximity: ['cosine_similarity', 'cosine_proximity'],
  cosineDistance: [],
} as const;

export type BuiltinLoss = keyof typeof kerasNames;
export type KerasLossName = (typeof kerasNames)[BuiltinLoss][number];

export const builtinLosses = Object.keys(kerasNames) as BuiltinLoss[];
const byName = new Map<string, BuiltinLoss>(
  builtinLosses.flatMap((loss) => [loss, ...kerasNames[loss]].map((name) => [name, loss] as const)),
);
export const lossNames = [...byName.keys()];

export const isLossName = (name: unknown): name is BuiltinLoss | KerasLossName => byName.has(name as string);
export const builtinLoss = (name: BuiltinLoss | KerasLossName) => byName.get(name) as BuiltinLoss;
export const isRegressionLoss = (name: unknown) =>
  isLossName(name) && /Error$|^(huber|logCosh|poisson)$/.test(builtinLoss(name));
export const isCrossEntropy = (name: unknown) => isLossName(name) && builtinLoss(name).endsWith('CrossEntropy');

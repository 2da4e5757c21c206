import { nearest } from '@hayate/crds/nearest.ts';
import { initializers, layers } from '@tensorflow/tfjs-layers';

type LayerFactory = (settings?: object, ...others: unknown[]) => unknown;

/**
 * A setting is normally reported as unknown if the layer's constructor never reads it. These settings are exempt,
 * because a layer may accept them without reading them.
 */
const common = new Set(
  'batchInputShape batchSize dtype implementation inputDType inputDim inputLength inputShape name recurrentActivation trainable unroll updatable weights'.split(
    ' ',
  ),
);

/** The valid names for each kind of setting. A key is the word in TensorFlow.js's error, as in "Unknown activation". */
const named: Readonly<Record<string, readonly string[]>> = {
  activation:
    'elu gelu gelu_new hardSigmoid linear logSoftmax mish relu relu6 selu sigmoid softmax softplus softsign swish tanh'.split(
      ' ',
    ),
  constraint: ['maxNorm', 'minMaxNorm', 'nonNeg', 'unitNorm'],
  initializer: Object.keys(initializers),
  regularizer: ['l1l2', 'tf.regularizers.l1({ l1: … })', 'tf.regularizers.l2({ l2: … })'],
};

function withValidNames(kind: string, error: unknown): unknown {
  const [, what = '', name = ''] = /^Unknown (\w+): (\w+)/.exec((error as Error).message) ?? [];
  const known = named[what];
  if (known === undefined) return error;
  return new TypeError(`${kind}: unknown ${what} ${name}; expected one of ${known.join(', ')}`, { cause: error });
}

/** Dropout rates. They must be below 1, because TensorFlow.js silently disables dropout for rates of 1 or more. */
const dropoutRates = ['rate', 'dropout', 'recurrentDropout'];

const withDefaultGates = new WeakSet<object>();

/** Whether the program has made this LSTM or GRU without a `recurrentActivation`, so that it uses `hardSigmoid`. */
export const hasDefaultGates = (layer: object) => withDefaultGates.has(layer);

/** Makes a layer factory throw a TypeError for unknown or invalid settings. TensorFlow.js silently ignores them. */
const checked =
  (kind: string, create: LayerFactory): LayerFactory =>
  (settings, ...others) => {
    if (typeof settings !== 'object' || settings === null) return create(settings, ...others);
    const read = new Set<string>();
    const watched = new Proxy(settings, {
      get(target, name, receiver) {
        if (typeof name === 'string') read.add(name);
        return Reflect.get(target, name, receiver) as unknown;
      },
    });
    let layer: { trainable: boolean };
    try {
      layer = create(watched, ...others) as typeof layer;
    } catch (error) {
      throw withValidNames(kind, error);
    }
    // Set `trainable` explicitly, because wrapper layers such as `bidirectional` ignore the setting.
    if ('trainable' in settings && settings.trainable === false) layer.trainable = false;
    if (/lstm|gru/i.test(kind) && !Reflect.get(settings, 'recurrentActivation')) withDefaultGates.add(layer);
    const problems = Object.entries(settings).flatMap(([name, value]) => {
      if (value === undefined || value === null) return [];
      if (dropoutRates.includes(name) && !(value >= 0 && value < 1))
        return [`${kind}: ${name} must be at least 0 and below 1, not ${value}`];
      if (read.has(name) || common.has(name)) return [];
      const suggestion = nearest(name.replaceAll('_', ''), [...read]);
      const own = [...read].filter((each) => !common.has(each));
      const hint =
        suggestion === undefined ? `it has ${own.join(', ') || 'none of its own'}` : `did you mean ${suggestion}?`;
      return [`${kind} has no setting ${name}; ${hint}`];
    });
    if (problems.length > 0) throw new TypeError(problems.join('; '));
    return layer;
  };

export const checkedLayers = Object.fromEntries(
  Object.entries(layers).map(([name, create]) => [
    name,
    /^[a-z]/.test(name) && name !== 'input' ? checked(name, create as LayerFactory) : create,
  ]),
) as unknown as typeof layers;

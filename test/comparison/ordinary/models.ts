import { multiHeadAttention, positionEmbedding } from 'hayate';
import { type SymbolicTensor, type Tensor, tf } from '../../../worker/engine/tf.ts';
import type { Layer } from '../../../worker/graph/layers.ts';
import { classes, only, type Program, reals, samples, stack, through, tokens } from './parts.ts';

const { layers } = tf;
const dense = (units: number) => layers.dense({ units });
const embedding = (maskZero = false) => layers.embedding({ inputDim: 9, outputDim: 4, maskZero });
const loss = 'sparseSoftmaxCrossEntropy';

const classifier = (shape: number[], body: () => Layer[]): Program => ({
  model: stack(shape, () => [...body(), dense(3)]),
  loss,
  ...samples(reals(shape.reduce((size, axis) => size * axis)), classes(3), ['accuracy']),
});
const textClassifier = (body: () => Layer[]): Program => ({
  ...classifier([4], body),
  ...samples(tokens(4, 9), classes(3), ['accuracy']),
});
const around = (create: () => Layer) => classifier([4], () => [dense(4), create()]);

class Mish extends layers.Layer {
  override call(x: unknown) {
    return only(x).mul(only(x).softplus().tanh());
  }
  override getClassName() {
    return 'OwnMish';
  }
}

class Temperature extends layers.Layer {
  static className = 'Temperature';
  value: number;
  constructor(settings: { value: number }) {
    super({});
    this.value = settings.value;
  }
  override call(x: unknown) {
    return only(x).div(this.value);
  }
  override getConfig() {
    return { value: this.value };
  }
}

class Cooling extends Temperature {
  override call(x: unknown) {
    return only(x).mul(this.value);
  }
}

class Gain extends layers.Layer {
  static className = 'Gain';
  override build(shape: unknown) {
    this.addWeight('gain', (shape as number[]).slice(1), 'float32', tf.initializers.ones());
  }
  override call(x: unknown) {
    return only(x).mul(this.weights[0]!.read());
  }
}

class DropPath extends layers.Layer {
  static className = 'DropPath';
  override call(inputs: unknown, { training = false }: { training?: boolean } = {}) {
    const x = only(inputs);
    return training ? x.mul(tf.randomUniform([x.shape[0], 1]).add(0.9).floor()).div(0.9) : x;
  }
}

class Reparameterize extends layers.Layer {
  static className = 'Reparameterize';
  override computeOutputShape(shapes: unknown) {
    return (shapes as number[][])[0]!;
  }
  override call(inputs: unknown) {
    const [mean, logVariance] = inputs as [Tensor, Tensor];
    this.addLoss(() => logVariance.exp().add(mean.square()).sub(logVariance).mean());
    return tf.randomNormal(mean.shape).mul(logVariance.div(2).exp()).add(mean);
  }
}

function vae(shape: number[], encoder: () => Layer[]): Program {
  const size = shape.reduce((all, axis) => all * axis);
  const model = () => {
    const input = tf.input({ shape });
    const hidden = through(input, ...encoder());
    const moments = [through(hidden, dense(2)), through(hidden, dense(2))];
    const outputs = through(moments, new Reparameterize({}), layers.dense({ units: size, activation: 'sigmoid' }));
    return tf.model({ inputs: input, outputs });
  };
  return { model, loss: 'mse', ...samples(reals(size), reals(size)) };
}

function transformer({ causal }: { causal: boolean }): Program {
  const residual = (x: SymbolicTensor, ...branch: Layer[]) =>
    through([x, through(x, layers.layerNormalization(), ...branch)], layers.add());
  const model = () => {
    const input = tf.input({ shape: [4] });
    const embedded = through(input, embedding(!causal), positionEmbedding());
    const attended = residual(embedded, multiHeadAttention({ numHeads: 2, headDim: 2, causal }));
    const mixed = residual(attended, layers.dense({ units: 8, activation: 'gelu' }), dense(4));
    const head = causal ? [dense(9)] : [layers.globalAveragePooling1d(), dense(3)];
    return tf.model({ inputs: input, outputs: through(mixed, ...head) });
  };
  return { model, loss, ...samples(tokens(4, 9), causal ? tokens(4, 9) : classes(3), ['accuracy']) };
}

function twoInputs(join: (first: SymbolicTensor, second: SymbolicTensor) => SymbolicTensor, length: number): Program {
  const model = () => {
    const [first, second] = [tf.input({ name: 'first', shape: [3] }), tf.input({ name: 'second', shape: [3] })];
    return tf.model({ inputs: [first, second], outputs: through(join(first, second), dense(9)) });
  };
  const x = (sample: number) => ({ first: tokens(3, 9)(sample), second: tokens(3, 9)(sample + 50) });
  return { model, loss, ...samples(x, length === 1 ? classes(9) : tokens(length, 9)) };
}

export const models: Record<string, Program> = {
  'a linear classifier': classifier([4], () => []),
  'dropout and batch normalization': classifier([4], () => [
    dense(4),
    layers.batchNormalization(),
    layers.dropout({ rate: 0.5 }),
  ]),
  'a regularized layer': around(() => layers.dense({ units: 4, kernelRegularizer: tf.regularizers.l2({ l2: 0.01 }) })),
  'a constrained layer': around(() => layers.dense({ units: 4, kernelConstraint: 'maxNorm' })),
  'a frozen layer': around(() => layers.dense({ units: 4, trainable: false })),
  'a nested model': around(() => tf.sequential({ layers: [layers.dense({ inputShape: [4], units: 2 })] })),
  'noise on the inputs': around(() => layers.gaussianNoise({ stddev: 0.1 })),
  'a convolutional network': classifier([4, 4, 1], () => [
    layers.conv2d({ filters: 2, kernelSize: 3, activation: 'relu' }),
    layers.maxPooling2d({ poolSize: 2 }),
    layers.flatten(),
  ]),
  'a causal convolution': classifier([4, 2], () => [
    layers.conv1d({ filters: 2, kernelSize: 2, padding: 'causal' }),
    layers.globalMaxPooling1d(),
  ]),
  'a layer with getClassName': around(() => new Mish({})),
  'a layer whose config has only its setting': around(() => new Temperature({ value: 2 })),
  'a layer that inherits its name': around(() => new Cooling({ value: 2 })),
  'a layer with a weight': around(() => new Gain({})),
  'stochastic depth': around(() => new DropPath({})),
  'a dense VAE': vae([6], () => [dense(4)]),
  'a convolutional VAE': vae([3, 3, 1], () => [layers.conv2d({ filters: 2, kernelSize: 2 }), layers.flatten()]),
  'a transformer encoder with a mask': transformer({ causal: false }),
  'a transformer decoder': transformer({ causal: true }),
  'a masked mean of embeddings': textClassifier(() => [embedding(true), layers.globalAveragePooling1d()]),
  'a masked LSTM': textClassifier(() => [embedding(true), layers.lstm({ units: 2 })]),
  'a masked bidirectional GRU': textClassifier(() => [
    embedding(true),
    layers.bidirectional({ layer: layers.gru({ units: 2 }) }),
  ]),
  'given word vectors': textClassifier(() => [
    layers.embedding({ inputDim: 9, outputDim: 2, trainable: false, weights: [tf.tensor(reals(18)(0), [9, 2])] }),
    layers.flatten(),
  ]),
  'a masking layer': classifier([3, 2], () => [layers.masking(), layers.simpleRNN({ units: 2 })]),
  'seq2seq with a state': twoInputs((source, target) => {
    const initialState = through(source, embedding(), layers.gru({ units: 2 }));
    const decoder = layers.gru({ units: 2, returnSequences: true });
    return decoder.apply(through(target, embedding()), { initialState }) as SymbolicTensor;
  }, 3),
  'seq2seq with attention': twoInputs((source, target) => {
    const [keys, queries] = [through(source, embedding()), through(target, embedding())];
    const weights = through([queries, keys], layers.dot({ axes: 2 }), layers.softmax({ axis: -1 }));
    return through([weights, keys], layers.dot({ axes: [2, 1] }));
  }, 3),
  'a siamese network': twoInputs((first, second) => {
    const shared = [embedding(), layers.flatten()];
    return through([through(first, ...shared), through(second, ...shared)], layers.multiply());
  }, 1),
};

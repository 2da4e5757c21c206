import assert from 'node:assert/strict';
import { type SymbolicTensor, type Tensor, tf } from '../../../worker/engine/tf.ts';
import type { Layer } from '../../../worker/graph/layers.ts';
import { MultiHeadAttention } from '../../../worker/layers/multi-head-attention.ts';
import {
  assertClose,
  assertPredictsAsValidated,
  batchSize,
  chain,
  filled,
  first,
  trainOwn,
  waves,
} from './own-model.ts';

const shape = [3, 4];
const l2 = () => tf.regularizers.l2({ l2: 0.1 });
const lstm = (more = {}) => tf.layers.lstm({ units: 4, returnSequences: true, ...more });

/** Subtracts the mean of the last batch, which it keeps in a weight that training only writes. */
class Center extends tf.layers.Layer {
  static className = 'Center';
  mean!: Layer['weights'][0];
  override build() {
    this.mean = this.addWeight('mean', [4], 'float32', tf.initializers.zeros(), undefined, false);
  }
  override call(inputs: unknown, { training }: { training?: boolean }) {
    const x = first(inputs);
    if (!training) return tf.sub(x, this.mean.read());
    this.mean.write(tf.mean(x, [0, 1]));
    this.addLoss(() => tf.mean(tf.square(x)));
    return tf.sub(x, tf.mean(x, [0, 1]));
  }
}

/** Each kind is a list of layers that keeps the shape. */
const kinds: Record<string, () => Layer[]> = {
  dense: () => [tf.layers.dense({ units: 4, activation: 'gelu', kernelRegularizer: l2(), activityRegularizer: l2() })],
  'two dense layers': () => [tf.layers.dense({ units: 4, activation: 'tanh' }), tf.layers.dense({ units: 4 })],
  convolution: () => [tf.layers.conv1d({ filters: 4, kernelSize: 2, padding: 'same', kernelConstraint: 'nonNeg' })],
  'batch normalization': () => [tf.layers.batchNormalization({ momentum: 0.5 })],
  'batch normalization without scale': () => [tf.layers.batchNormalization({ momentum: 0.5, scale: false })],
  'layer normalization': () => [tf.layers.layerNormalization()],
  dropout: () => [tf.layers.dropout({ rate: 0.5 })],
  LSTM: () => [lstm({ dropout: 0.3, recurrentRegularizer: l2() })],
  'bidirectional LSTM': () => [tf.layers.bidirectional({ layer: lstm(), mergeMode: 'sum' })],
  'stacked cells': () => {
    const cell = [tf.layers.gruCell({ units: 4, dropout: 0.3 }), tf.layers.simpleRNNCell({ units: 4 })];
    return [tf.layers.rnn({ cell, returnSequences: true })];
  },
  attention: () => [new MultiHeadAttention({ numHeads: 2 })],
  'custom layer with state': () => [new Center({})],
};

type BlockSettings = { kind: string; frozen?: number };

function innerLayers({ kind, frozen }: BlockSettings): Layer[] {
  const layers = kinds[kind]!();
  if (frozen !== undefined) layers[frozen]!.trainable = false;
  return layers;
}

/** Builds its layers, but neither lists their weights nor hands its options on. */
abstract class Block extends tf.layers.Layer {
  settings: BlockSettings;
  constructor(config: BlockSettings) {
    super(config as object);
    this.settings = { kind: config.kind, ...(config.frozen !== undefined && { frozen: config.frozen }) };
  }
  abstract inner(): Layer[];
  override build(inputShape: number[]) {
    for (const layer of this.inner()) {
      layer.build(inputShape);
      layer.built = true;
    }
  }
  override call(inputs: unknown) {
    return this.inner().reduce((x, layer) => layer.apply(x) as Tensor, first(inputs));
  }
  override getConfig() {
    return { ...super.getConfig(), ...this.settings, kind: Object.keys(kinds).indexOf(this.settings.kind) };
  }
  static override fromConfig<T extends InstanceType<typeof tf.serialization.Serializable>>(
    cls: new (config: object) => T,
    config: Record<string, unknown>,
  ): T {
    return new cls({ ...config, kind: Object.keys(kinds)[config['kind'] as number] });
  }
}

class PublicBlock extends Block {
  static className = 'PublicBlock';
  parts = { all: innerLayers(this.settings) };
  inner = () => this.parts.all;
}

class PrivateBlock extends Block {
  static className = 'PrivateBlock';
  readonly #parts = innerLayers(this.settings);
  inner = () => this.#parts;
}

for (const custom of [Center, PublicBlock, PrivateBlock]) tf.serialization.registerClass<Layer>(custom);

const sequential = (layers: Layer[]) =>
  tf.sequential({ layers: [tf.layers.activation({ inputShape: shape, activation: 'linear' }), ...layers] });

function functional(layers: Layer[]) {
  const inputs = tf.input({ shape });
  return tf.model({ inputs, outputs: chain(inputs, ...layers) });
}

const containers: Record<string, (settings: BlockSettings) => Layer> = {
  'a sequential model': (settings) => sequential(innerLayers(settings)),
  'a functional model': (settings) => functional(innerLayers(settings)),
  'a custom layer': (settings) => new PublicBlock(settings),
  'a private field': (settings) => new PrivateBlock(settings),
  'a custom layer in a model': (settings) => functional([new PublicBlock(settings)]),
  'a wrapped model': (settings) => tf.layers.timeDistributed({ layer: sequential(innerLayers(settings)) }),
  'a wrapped custom layer': (settings) => tf.layers.timeDistributed({ layer: new PrivateBlock(settings) }),
};

const batch = { x: waves(batchSize * 12), y: waves(batchSize, 1) };

function trainWith(middle: () => Layer[]) {
  return trainOwn(() => {
    const inputs = tf.input({ shape });
    // A wrapper sees one step, so that batch statistics are those of the other containers.
    const connect = (x: SymbolicTensor, layer: Layer) =>
      layer.getClassName() === 'TimeDistributed'
        ? chain(x, tf.layers.reshape({ targetShape: [1, ...shape] }), layer)
        : chain(x, layer);
    const hidden = middle().reduce(connect, chain(inputs, tf.layers.dense({ units: 4 })));
    return filled(tf.model({ inputs, outputs: chain(hidden, tf.layers.flatten(), tf.layers.dense({ units: 1 })) }));
  }, batch);
}

function frozen(layer: Layer): Layer {
  layer.trainable = false;
  return layer;
}

describe('A layer in a container', () => {
  for (const kind of Object.keys(kinds)) {
    it(`trains and exports as it does by itself: ${kind}`, async () => {
      const alone = {
        trainable: await trainWith(() => innerLayers({ kind })),
        'with its first layer frozen': await trainWith(() => innerLayers({ kind, frozen: 0 })),
        frozen: await trainWith(() => innerLayers({ kind }).map(frozen)),
      };
      for (const [container, create] of Object.entries(containers)) {
        const inside = {
          trainable: await trainWith(() => [create({ kind })]),
          'with its first layer frozen': await trainWith(() => [create({ kind, frozen: 0 })]),
          frozen: await trainWith(() => [frozen(create({ kind }))]),
        };
        for (const [state, actual] of Object.entries(inside)) {
          const expected = alone[state as keyof typeof alone];
          const where = `in ${container}, ${state}:`;
          assertClose(actual.losses, expected.losses, `${where} the losses`, 1e-4);
          assertClose(actual.weights, expected.weights, `${where} the weights`, 1e-4);
          assertClose(actual.predictions, expected.predictions, `${where} the predictions`, 1e-4);
          assertPredictsAsValidated(actual, batch);
          assert.deepEqual(actual.names, inside.trainable.names, `${where} the names`);
        }
      }
    });
  }
});

describe('A frozen model that is the first layer of a Sequential', () => {
  it('keeps its moving averages', async () => {
    const model = () => {
      const base = tf.sequential({ layers: [tf.layers.batchNormalization({ inputShape: [2] })] });
      base.trainable = false;
      return tf.sequential({ layers: [base, tf.layers.dense({ units: 1 })] });
    };
    const { weights } = await trainOwn(model, { x: waves(2 * batchSize), y: waves(batchSize) });
    assert.deepEqual(weights.slice(0, 8), [1, 1, 0, 0, 0, 0, 1, 1]);
  });
});

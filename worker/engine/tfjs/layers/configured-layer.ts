import { type serialization, type Tensor, tidy } from '@tensorflow/tfjs-core';
import { initializers, type LayerVariable, layers, type Shape } from '@tensorflow/tfjs-layers';

export type Initializer = ReturnType<typeof initializers.zeros>;

export interface LayerOptions {
  /** Prefix of the names of the layer's weights. */
  name?: string;
  /** Default: true. */
  trainable?: boolean;
  /** Without the batch axis. Only for the first layer of a sequential model. */
  inputShape?: Shape;
}

/** A layer that is saved as its options and propagates the Keras mask of its first input. */
export abstract class ConfiguredLayer<Options extends LayerOptions> extends layers.Layer {
  protected readonly options: Options;

  constructor(options: Options) {
    super(options);
    this.options = options;
    this.supportsMasking = true;
  }

  protected abstract forward(inputs: [Tensor, ...Tensor[]], training: boolean): Tensor;

  override call(inputs: Tensor | Tensor[], { training = false }: { training?: boolean } = {}): Tensor {
    return tidy(() => this.forward([inputs].flat() as [Tensor], training));
  }

  override computeMask(_inputs: Tensor | Tensor[], masks?: Tensor | Tensor[]): Tensor {
    return [masks].flat()[0] ?? (null as never);
  }

  override getConfig(): serialization.ConfigDict {
    const saved = Object.entries(this.options)
      .filter(([key, value]) => value !== undefined && key !== 'inputShape')
      .map(([key, value]) => [key, /initializer$/i.test(key) ? serializeInitializer(value as Initializer) : value]);
    return { ...Object.fromEntries(saved), ...super.getConfig() };
  }

  /** @param initializer an instance, or its saved form if the layer was loaded */
  protected createWeight(
    name: string,
    shape: number[],
    initializer = initializers.zeros(),
    { trainable = true } = {},
  ): LayerVariable {
    const { kernelInitializer } = denseWith(initializer) as unknown as { kernelInitializer: Initializer };
    return this.addWeight(name, shape, 'float32', kernelInitializer, undefined, trainable);
  }

  /** Throws TypeError unless `shape` is `[batchSize, length, features]`. */
  protected sequenceShape(shape: Shape | Shape[]): [number | null, number | null, number] {
    if (shape.length === 3 && typeof shape[2] === 'number') return shape as [number, number, number];
    throw new TypeError(`${this.name} needs an input of [batchSize, length, features], not ${JSON.stringify(shape)}`);
  }
}

/** TensorFlow.js exposes the serialization of initializers only through its own layers. */
const denseWith = (kernelInitializer: Initializer) => layers.dense({ name: 'unbuilt', units: 1, kernelInitializer });
const serializeInitializer = (initializer: Initializer) => denseWith(initializer).getConfig()['kernelInitializer'];

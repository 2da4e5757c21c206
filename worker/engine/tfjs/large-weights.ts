import { MathBackendCPU } from '@tensorflow/tfjs-backend-cpu';
import { backend, engine, type Tensor, tensor, tidy } from '@tensorflow/tfjs-core';
import { layers } from '@tensorflow/tfjs-layers';
import type { Initializer } from '../../layers/configured-layer.ts';
import { type Distribution, type Initialization, initializeTensor } from '../fill.ts';
import { override } from '../override.ts';
import { isStack, type QuantizedMatrix, quantize } from '../quantized-matrix.ts';
import { generator } from '../random.ts';
import { elementsOf } from '../tensor.ts';
import { transposeMatrix } from '../transpose.ts';

/** Weights with fewer elements are initialized by TensorFlow.js itself, and not by {@link withLargeWeights}. */
const minElements = 2 ** 17;

/** Whether large weights get their values at once (`sampled`) or later, via {@link initializationOf} (`deferred`). */
export type LargeWeights = 'sampled' | 'deferred';

const placeholders = new WeakMap<Float32Array, Initialization>();

/** Returns how to initialize a weight. `data` holds the weight's values, or is a placeholder if they are deferred. */
export function initializationOf(data: Float32Array): Initialization {
  return placeholders.get(data) ?? (() => data);
}

/**
 * Returns a placeholder for a weight matrix that is quantized, and thus stored transposed. Random weights are sampled
 * directly in the transposed layout, so that each rank can sample only its own shard. Skipping the transpose is
 * valid because the elements are i.i.d.
 */
export function quantizedWeight(data: Float32Array, quantized: QuantizedMatrix): Float32Array {
  const { shape } = quantized;
  const placeholder = new Float32Array();
  const matrix = initializationOf(data);
  placeholders.set(
    placeholder,
    typeof matrix === 'function'
      ? () => quantize(quantized, isStack(shape) ? matrix() : transposeMatrix(matrix(), shape[0]!))
      : { quantized, values: matrix },
  );
  return placeholder;
}

/**
 * Runs `build` with a faster random sampler for large weights. TensorFlow.js's sampler takes a minute for 100 million
 * values. The faster sampler draws from the same distributions and is seeded from Math.random. An initializer that has
 * its own seed still produces the same values as in TensorFlow.js.
 */
export async function withLargeWeights<T>(mode: LargeWeights, build: () => Promise<T>): Promise<T> {
  type AddWeight = (name: string, shape: number[], dtype?: string, initializer?: object, ...rest: unknown[]) => unknown;
  const prototype = layers.Layer.prototype as unknown as { addWeight: AddWeight };
  const { addWeight } = prototype;
  const patched: AddWeight = function (this: unknown, name, shape, dtype, initializer, ...rest) {
    const isLarge = elementsOf(shape) >= minElements && (dtype ?? 'float32') === 'float32';
    const apply = () => {
      const initialization = describeInitializer(initializer as Initializer, shape);
      if (initialization === undefined) return (initializer as Initializer).apply(shape, 'float32');
      const cpu = backend();
      return mode === 'deferred' && cpu instanceof MathBackendCPU
        ? deferredTensor(cpu, shape, initialization, () => prototype.addWeight === patched)
        : tensor(initializeTensor(new Float32Array(elementsOf(shape)), initialization), shape);
    };
    return addWeight.call(this, name, shape, dtype, isLarge ? { apply } : initializer, ...rest);
  };
  using _patch = override(prototype, { addWeight: patched });
  return await build();
}

/** Creates a tensor without data. The data is generated only if the program reads it while building the model. */
function deferredTensor(
  cpu: MathBackendCPU,
  shape: number[],
  initialization: Initialization,
  isBuilding: () => boolean,
): Tensor {
  let data: Float32Array = new Float32Array();
  placeholders.set(data, initialization);
  const deferred = engine().makeTensor(data, shape, 'float32');
  const get = () => {
    if (data.length === 0 && isBuilding()) data = initializeTensor(new Float32Array(elementsOf(shape)), initialization);
    return data;
  };
  Object.defineProperty(cpu.data.get(deferred.dataId), 'values', { get });
  return deferred;
}

/**
 * Describes how to generate a weight's values later. Returns undefined for a custom initializer, which must run
 * immediately because it may have side effects.
 */
function describeInitializer(initializer: Initializer, shape: number[]): Initialization | undefined {
  const kind = (initializer as Partial<Initializer>).getClassName?.();
  if (kind === 'Zeros' || kind === 'Ones') return kind === 'Zeros' ? 0 : 1;
  if (kind === 'Constant') return (initializer.getConfig() as Config).value;
  const distribution = distributionOf(initializer, shape);
  if (distribution === undefined && kind !== 'Orthogonal') return undefined;
  const key = [Math.floor(Math.random() * 2 ** 32), Math.floor(Math.random() * 2 ** 32)] as const;
  const stock = () => {
    using _random = override(Math, { random: generator(...key) });
    return tidy(() => initializer.apply(shape, 'float32').dataSync<'float32'>());
  };
  const hasSeed = typeof (initializer.getConfig() as Config).seed === 'number';
  return distribution === undefined || hasSeed ? stock : { ...distribution, key };
}

type Config = Record<'minval' | 'maxval' | 'mean' | 'stddev' | 'scale' | 'value', number> & {
  seed?: number | null;
  mode: 'fanIn' | 'fanOut' | 'fanAvg';
  distribution: string;
};

function distributionOf(initializer: Partial<Initializer>, shape: number[]): Distribution | undefined {
  const { minval, maxval, mean, stddev, scale, mode, distribution } = (initializer.getConfig?.() ?? {}) as Config;
  const kind = initializer.getClassName?.();
  if (kind === 'RandomUniform') return { mean: (minval + maxval) / 2, scale: (maxval - minval) / 2 };
  if (kind === 'RandomNormal') return { mean, scale: stddev, limit: Infinity };
  if (kind === 'TruncatedNormal') return { mean, scale: stddev, limit: 2 };
  if (kind !== 'VarianceScaling' || shape.length < 2 || shape.length > 5) return undefined;
  const [fanIn, fanOut] = shape.slice(-2).map((size) => size * elementsOf(shape.slice(0, -2))) as [number, number];
  const variance = scale / { fanIn, fanOut, fanAvg: (fanIn + fanOut) / 2 }[mode];
  return distribution === 'normal'
    ? { mean: 0, scale: Math.sqrt(variance), limit: 2 }
    : { mean: 0, scale: Math.sqrt(3 * variance) };
}

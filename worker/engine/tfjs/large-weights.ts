import { tensor } from '@tensorflow/tfjs-core';
import { layers } from '@tensorflow/tfjs-layers';
import { generator } from '../random.ts';
import { elementsOf } from '../tensor.ts';
import { fillUniform } from '../uniform.ts';
import { toNormal } from '../ziggurat.ts';
import type { Initializer } from './layers/configured-layer.ts';

/** Smaller weights keep the values that TensorFlow.js samples. */
const minElements = 2 ** 17;

/** Uniform in mean ± scale, or normal with a standard deviation of `scale`, truncated at `limit` times that. */
interface Distribution {
  mean: number;
  scale: number;
  limit?: number;
}

/**
 * Runs `build` with a faster sampler for large weights: TensorFlow.js takes a minute for 100 million. Distributions are
 * unchanged, and seeds come from Math.random. Initializers with their own seed are left alone.
 * @param values `zeros` skips sampling, for callers that need only shapes
 */
export async function withLargeWeights<T>(values: 'sampled' | 'zeros', build: () => Promise<T>): Promise<T> {
  type AddWeight = (name: string, shape: number[], dtype?: string, initializer?: object, ...rest: unknown[]) => unknown;
  const prototype = layers.Layer.prototype as unknown as { addWeight: AddWeight };
  const { addWeight } = prototype;
  prototype.addWeight = function patched(name, shape, dtype, initializer, ...rest) {
    const isLarge = elementsOf(shape) >= minElements && (dtype ?? 'float32') === 'float32';
    const distribution = isLarge ? distributionOf(initializer ?? {}, shape) : undefined;
    const faster = distribution && {
      apply: () => {
        const data = new Float32Array(elementsOf(shape));
        const key = [Math.floor(Math.random() * 2 ** 32), Math.floor(Math.random() * 2 ** 32)] as const;
        if (values === 'sampled') sampleInto(data, distribution, key);
        return tensor(data, shape);
      },
    };
    return addWeight.call(this, name, shape, dtype, faster ?? initializer, ...rest);
  };
  try {
    return await build();
  } finally {
    prototype.addWeight = addWeight;
  }
}

type Config = Record<'minval' | 'maxval' | 'mean' | 'stddev' | 'scale', number> & {
  seed?: number | null;
  mode: 'fanIn' | 'fanOut' | 'fanAvg';
  distribution: string;
};

function distributionOf(initializer: Partial<Initializer>, shape: number[]): Distribution | undefined {
  const { seed, minval, maxval, mean, stddev, scale, mode, distribution } = (initializer.getConfig?.() ?? {}) as Config;
  if (typeof seed === 'number') return undefined;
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

function sampleInto(data: Float32Array, { mean, scale, limit }: Distribution, key: readonly [number, number]): void {
  fillUniform(limit === undefined ? { key, min: mean - scale, width: 2 * scale } : { key, min: 0, width: 1 }, data);
  if (limit !== undefined) toNormal(data, mean, scale, limit, generator(...key));
}

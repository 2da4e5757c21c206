import type { Builder, Tensor } from '../stablehlo/builder.ts';
import {
  add,
  broadcast,
  einsum,
  gather,
  materialize,
  mul,
  range,
  type Shape,
  sizeOf,
  stack,
  sub,
  transpose,
} from '../stablehlo/ops.ts';
import { f32 } from '../stablehlo/types.ts';
import { oneHotMask } from './indexing.ts';
import type { Inputs, Lowering, Lowerings } from './lowering.ts';

type Sampling = { alignCorners?: boolean; halfPixelCenters?: boolean };

/** An output element is (1 − weight) × input[low] + weight × input[high]. */
type Sample = { low: number; high: number; weight: number };

type Method = 'bilinear' | 'nearest';

function samplesOf(method: Method, from: number, to: number, { alignCorners, halfPixelCenters }: Sampling): Sample[] {
  const ratio = alignCorners && to > 1 ? (from - 1) / (to - 1) : from / to;
  const center = halfPixelCenters ? 0.5 : 0;
  return range(to).map((at) => {
    const exact = ratio * (at + center);
    const nearest = alignCorners ? Math.round(exact) : Math.floor(exact);
    const position = Math.max(0, Math.min(from - 1, method === 'nearest' ? nearest : exact - center));
    return { low: Math.floor(position), high: Math.ceil(position), weight: position % 1 };
  });
}

function field(builder: Builder, samples: readonly Sample[], name: keyof Sample): Tensor {
  const values = samples.map((sample) => sample[name]);
  return builder.constant(values, name === 'weight' ? 'f32' : 'i32', [samples.length]);
}

export function lerp(low: Tensor, high: Tensor, weight: Tensor): Tensor {
  return add(low, mul(sub(f32(high), low), weight));
}

function resize(method: Method): Lowering {
  return ({ images }: Inputs<'images'>, attrs: Sampling & { size: Shape }, { builder }) =>
    attrs.size.reduce((x, size, at) => {
      const axis = at + 1;
      const samples = samplesOf(method, sizeOf(x, axis), size, attrs);
      const low = gather(x, [field(builder, samples, 'low')], [axis]);
      if (method === 'nearest') return low;
      const high = gather(x, [field(builder, samples, 'high')], [axis]);
      return lerp(low, high, broadcast(field(builder, samples, 'weight'), low.shape, [axis]));
    }, images);
}

/** Computes the gradient with transposed interpolation matrices. Unlike a scatter, a matmul is deterministic. */
function resizeGrad(method: Method): Lowering {
  return ({ images, dy }: Inputs<'images' | 'dy'>, attrs: Sampling, { builder, precision }) => {
    const matrix = (axis: number) => {
      const samples = samplesOf(method, sizeOf(images, axis), sizeOf(dy, axis), attrs);
      const selector = (name: keyof Sample) => oneHotMask(field(builder, samples, name), sizeOf(images, axis));
      return lerp(selector('low'), selector('high'), stack([field(builder, samples, 'weight')], 1));
    };
    // Keep XLA from fusing the transposes into Triton matmuls, because some fused matmuls fail without autotuning.
    const permuted = (x: Tensor, axes: Shape) => materialize(transpose(x, axes));
    const rows = einsum('yh,ynxc->hnxc', matrix(1), permuted(dy, [1, 0, 2, 3]), precision);
    return einsum('xw,xnhc->nhwc', matrix(2), permuted(rows, [2, 1, 0, 3]), precision);
  };
}

export const resizes: Lowerings = {
  ResizeBilinear: resize('bilinear'),
  ResizeBilinearGrad: resizeGrad('bilinear'),
  ResizeNearestNeighbor: resize('nearest'),
  ResizeNearestNeighborGrad: resizeGrad('nearest'),
};

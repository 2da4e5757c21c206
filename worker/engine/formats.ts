import type { KernelCall } from './kernel-call.ts';
import { elementsOf } from './tensor.ts';

/** Order in which the axes of images lie in memory. */
export type ImageFormat = 'NHWC' | 'NCHW';

/**
 * How a tensor lies in memory. `plain`: in the order of its logical axes, which are NHWC for images and HWIO (height, width, in, out) for
 * filters. The other formats reorder these four axes: NCHW is for images, OHWI and OIHW are for filters.
 */
export type Format = 'plain' | 'NCHW' | 'OHWI' | 'OIHW';

/** The {@link Format} of images in each order. */
export const imageFormats: Readonly<Record<ImageFormat, Format>> = { NHWC: 'plain', NCHW: 'NCHW' };

/** The format in which cuDNN wants the filters for such images. */
export const filterFormats: Readonly<Record<ImageFormat, 'OHWI' | 'OIHW'>> = { NHWC: 'OHWI', NCHW: 'OIHW' };

/** For each axis in memory, the logical axis. */
const orders: Readonly<Record<Exclude<Format, 'plain'>, readonly number[]>> = {
  NCHW: [0, 3, 1, 2],
  OHWI: [3, 0, 1, 2],
  OIHW: [3, 2, 0, 1],
};

/** For each axis in memory, the logical axis. `rank` is the number of axes, 4 for formats other than plain. */
export function orderOf(format: Format, rank: number): readonly number[] {
  return format === 'plain' ? Array.from({ length: rank }, (_, axis) => axis) : orders[format];
}

/** The shape in memory of a tensor with the logical `shape`. */
export function storedShape(shape: readonly number[], format: Format): number[] {
  return orderOf(format, shape.length).map((axis) => shape[axis] as number);
}

/** The inverse of {@link storedShape}. */
export function logicalShape(stored: readonly number[], format: Format): number[] {
  const places = orderOf(format, stored.length);
  return stored.map((_, axis) => stored[places.indexOf(axis)] as number);
}

/** The attribute `perm` of a Transpose from one format to another. */
export function permutation(from: Format, to: Format): number[] {
  const places = orderOf(from, 4);
  return orderOf(to, 4).map((axis) => places.indexOf(axis));
}

/** Brings row-major data of the logical `shape` into a format. Returns `data` itself for plain. */
export function toStored<T extends Float32Array | Int32Array | Uint8Array>(
  data: T,
  shape: readonly number[],
  format: Format,
): T {
  return format === 'plain' ? data : reordered(data, shape, permutation('plain', format));
}

/** The inverse of {@link toStored}. */
export function fromStored<T extends Float32Array | Int32Array | Uint8Array>(
  data: T,
  shape: readonly number[],
  format: Format,
): T {
  return format === 'plain' ? data : reordered(data, storedShape(shape, format), permutation(format, 'plain'));
}

/** A transposed copy of data with four axes. */
function reordered<T extends Float32Array | Int32Array | Uint8Array>(
  data: T,
  shape: readonly number[],
  perm: readonly number[],
): T {
  const strides = shape.map((_, axis) => elementsOf(shape.slice(axis + 1)));
  const [a, b, c, d] = perm.map((axis) => shape[axis]) as [number, number, number, number];
  const [stepA, stepB, stepC, stepD] = perm.map((axis) => strides[axis]) as [number, number, number, number];
  const target = data.slice() as T;
  let at = 0;
  for (let i = 0; i < a; i++) {
    for (let j = 0; j < b; j++) {
      for (let k = 0; k < c; k++) {
        let from = i * stepA + j * stepB + k * stepC;
        for (let l = 0; l < d; l++, from += stepD) target[at++] = data[from] as number;
      }
    }
  }
  return target;
}

/** What kind of tensor the input `name` of a convolution's kernel is. */
export function convolutionInput(name: string): 'filter' | 'image' | 'plain' {
  if (name === 'filter') return 'filter';
  return name === 'x' || name === 'dy' ? 'image' : 'plain';
}

/** What kind of tensor a convolution's kernel returns. */
export function convolutionOutput({ kernel }: Pick<KernelCall, 'kernel'>): 'filter' | 'image' {
  return kernel === 'Conv2DBackpropFilter' ? 'filter' : 'image';
}

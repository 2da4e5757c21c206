import type { KernelCall } from '../kernel-call.ts';
import { elementsOf } from '../tensor.ts';

/** Memory order of an image tensor's axes. */
export type ImageFormat = 'NHWC' | 'NCHW';

/**
 * A tensor's memory layout. `plain` is the logical axis order: NHWC for images and HWIO (height, width, in, out) for
 * filters. NCHW permutes image axes; OHWI and OIHW permute filter axes.
 */
export type Format = 'plain' | 'NCHW' | 'OHWI' | 'OIHW';

/** The {@link Format} for each image layout. */
export const imageFormats: Readonly<Record<ImageFormat, Format>> = { NHWC: 'plain', NCHW: 'NCHW' };

/** The filter format that cuDNN expects for each image layout. */
export const filterFormats: Readonly<Record<ImageFormat, 'OHWI' | 'OIHW'>> = { NHWC: 'OHWI', NCHW: 'OIHW' };

/** Maps each stored axis to its logical axis. */
const orders: Readonly<Record<Exclude<Format, 'plain'>, readonly number[]>> = {
  NCHW: [0, 3, 1, 2],
  OHWI: [3, 0, 1, 2],
  OIHW: [3, 2, 0, 1],
};

/** Maps each stored axis to its logical axis. `rank` must be 4 unless the format is plain. */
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

/** Converts row-major data with the logical `shape` to `format`. Does not copy for plain. */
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

/** Returns a transposed copy of 4-D data. */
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

/** Classifies an input of a convolution kernel by name. */
export function convolutionInput(name: string): 'filter' | 'image' | 'plain' {
  if (name === 'filter') return 'filter';
  return name === 'x' || name === 'dy' ? 'image' : 'plain';
}

/** Classifies the output of a convolution kernel. */
export function convolutionOutput({ kernel }: Pick<KernelCall, 'kernel'>): 'filter' | 'image' {
  return kernel === 'Conv2DBackpropFilter' ? 'filter' : 'image';
}

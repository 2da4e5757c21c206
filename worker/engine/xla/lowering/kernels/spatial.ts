import type { Window } from '../../../window.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import { type Padding, pad, range, type Shape, slice } from '../stablehlo/ops.ts';

/** The geometry of a convolution or pooling along the height or the width. */
export interface SpatialAxis {
  input: number;
  output: number;
  filter: number;
  /** The filter size including dilation. */
  extent: number;
  stride: number;
  dilation: number;
  before: number;
  /** How far the last window extends past the end of the input. Negative if that window ends inside the input. */
  after: number;
}

export function spatialAxes(window: Window): [SpatialAxis, SpatialAxis] {
  const along = (side: 'Height' | 'Width', before: number): SpatialAxis => {
    const input = window[`in${side}`];
    const output = window[`out${side}`];
    const filter = window[`filter${side}`];
    const stride = window[`stride${side}`];
    const dilation = window[`dilation${side}`];
    const extent = window[`effectiveFilter${side}`];
    const after = (output - 1) * stride + extent - input - before;
    return { input, output, filter, extent, stride, dilation, before, after };
  };
  return [along('Height', window.padInfo.top), along('Width', window.padInfo.left)];
}

export function forwardPadding(window: Window): Padding {
  return spatialAxes(window).map(({ before, after }) => [before, Math.max(0, after)]);
}

/**
 * Returns the padding for computing a convolution's input gradient. That computation is itself a convolution, which
 * runs over the output gradient after dilating it by the stride.
 */
export function backwardPadding(window: Window): Padding {
  return spatialAxes(window).map(({ extent, before, after }) => [extent - 1 - before, extent - 1 - after]);
}

export function imageStrides(window: Window): Shape {
  return [1, window.strideHeight, window.strideWidth, 1];
}

/** The NHWC offset of each position in the filter, in row-major order. */
export function tapOffsets(window: Window): Shape[] {
  return range(window.filterHeight).flatMap((row) =>
    range(window.filterWidth).map((column) => [0, row * window.dilationHeight, column * window.dilationWidth, 0]),
  );
}

/** For each filter position, returns the elements of `x` that it reads, as [n, outHeight, outWidth, channels]. */
export function taps(x: Tensor, window: Window, padValue: number): Tensor[] {
  const padded = pad(x, [[0, 0], ...forwardPadding(window)], padValue);
  const shape = window.outShape.with(3, window.inChannels);
  return tapOffsets(window).map((offset) => slice(padded, offset, shape, imageStrides(window)));
}

import { backend_util } from '@tensorflow/tfjs-core';
import type { Builder, Tensor } from '../stablehlo/builder.ts';
import {
  abs,
  add,
  and,
  broadcast,
  clamp,
  compare,
  div,
  floor,
  gather,
  inBounds,
  mul,
  type Operand,
  range,
  remainder,
  type Shape,
  select,
  sizeOf,
  sliceAxis,
  stack,
  sub,
} from '../stablehlo/ops.ts';
import { f32 } from '../stablehlo/types.ts';
import type { Inputs, Lowerings } from './lowering.ts';
import { lerp } from './resize.ts';

/** Image indices and pixel coordinates, each of shape [n, height, width]. */
type Grid = Record<'batch' | 'y' | 'x', Tensor>;

function identityGrid(builder: Builder, shape: Shape): Grid {
  return { batch: builder.iota(shape, 0), y: builder.iota(shape, 1, 'f32'), x: builder.iota(shape, 2, 'f32') };
}

/** Takes one column of `table`, which has a row per image. The result broadcasts to [n, height, width]. */
function parameter(table: Tensor, column: number): Tensor {
  return stack([sliceAxis(f32(table), 1, column, 1)], 2);
}

function fillOutside(image: Tensor, { y, x }: Grid, pixels: Tensor, fill: Operand): Tensor {
  return select(stack([and(inBounds(y, sizeOf(image, 1)), inBounds(x, sizeOf(image, 2)))], 3), pixels, fill);
}

function sample(image: Tensor, grid: Grid, method: string, fill: Operand): Tensor {
  const { batch } = grid;
  const read = (y: Tensor, x: Tensor) => fillOutside(image, { batch, y, x }, gather(image, [batch, y, x]), fill);
  if (method === 'nearest') return read(floor(add(grid.y, 0.5)), floor(add(grid.x, 0.5)));
  const interpolate = (position: Tensor, at: (index: Tensor) => Tensor) => {
    const low = floor(position);
    return lerp(at(low), at(add(low, 1)), stack([sub(position, low)], 3));
  };
  return interpolate(grid.y, (y) => interpolate(grid.x, (x) => read(y, x)));
}

function cropAndResize(
  { image, boxes, boxInd }: Inputs<'image' | 'boxes' | 'boxInd'>,
  attrs: { cropSize: Shape; method: string; extrapolationValue: number },
): Tensor {
  const shape = [sizeOf(boxes, 0), ...attrs.cropSize];
  const coordinate = (axis: number) => {
    const size = shape[axis] as number;
    // Divide in JavaScript. XLA's division is approximate, and could push a box's last coordinate outside the image.
    const fractions = range(size).map((at) => (size > 1 ? at / (size - 1) : 0.5));
    const weight = broadcast(image.builder.constant(fractions, 'f32', [size]), shape, [axis]);
    return mul(lerp(parameter(boxes, axis - 1), parameter(boxes, axis + 1), weight), sizeOf(image, axis) - 1);
  };
  const grid = { batch: broadcast(boxInd, shape, [0]), y: coordinate(1), x: coordinate(2) };
  return fillOutside(image, grid, f32(sample(image, grid, attrs.method, 0)), attrs.extrapolationValue);
}

function rotate(
  { image }: Inputs<'image'>,
  { radians, fillValue, center }: { radians: number; fillValue: number | number[]; center: number | [number, number] },
): Tensor {
  const [count, height, width, channels] = image.shape as [number, number, number, number];
  const [centerX, centerY] = backend_util.getImageCenter(center, height, width);
  const grid = identityGrid(image.builder, [count, height, width]);
  const dx = sub(grid.x, centerX);
  const dy = sub(grid.y, centerY);
  const sin = Math.sin(radians);
  const cos = Math.cos(radians);
  const x = add(sub(mul(dx, cos), mul(dy, sin)), centerX);
  const y = add(add(mul(dx, sin), mul(dy, cos)), centerY);
  const opaque = 255;
  const color = typeof fillValue === 'number' ? fillValue : range(channels).map((at) => fillValue[at] ?? opaque);
  return sample(image, { ...grid, y, x }, 'nearest', image.builder.constant(color, image.type, [channels]));
}

/** Handles coordinates outside the image, with the formulas of TensorFlow's ImageProjectiveTransform. */
function applyFillMode(position: Tensor, size: number, mode: string): Tensor {
  if (mode === 'constant') return position;
  if (mode === 'nearest' || size === 1) return clamp(position, 0, size - 1);
  const isBefore = compare(position, '<', 0);
  if (mode === 'wrap') {
    const periods = mul(floor(div(abs(position), size - 1)), size);
    const wrapped = select(isBefore, add(add(position, periods), size), sub(position, periods));
    return clamp(select(inBounds(position, size), position, wrapped), 0, size - 1);
  }
  const phase = remainder(position, 2 * size);
  const before = select(compare(phase, '<', -size), add(phase, 2 * size), sub(-1, phase));
  const after = select(compare(phase, '>=', size), sub(2 * size - 1, phase), phase);
  return clamp(select(isBefore, before, after), 0, size - 1);
}

function transform(
  { image, transforms }: Inputs<'image' | 'transforms'>,
  attrs: { interpolation: string; fillMode: string; fillValue: number; outputShape?: Shape },
): Tensor {
  const grid = identityGrid(image.builder, [sizeOf(image, 0), ...(attrs.outputShape ?? image.shape.slice(1, 3))]);
  const linear = (first: number) =>
    add(mul(parameter(transforms, first), grid.x), mul(parameter(transforms, first + 1), grid.y));
  const projection = add(linear(6), 1);
  const coordinate = (first: number, axis: number) =>
    applyFillMode(
      div(add(linear(first), parameter(transforms, first + 2)), projection),
      sizeOf(image, axis),
      attrs.fillMode,
    );
  const pixels = sample(
    image,
    { ...grid, x: coordinate(0, 2), y: coordinate(3, 1) },
    attrs.interpolation,
    attrs.fillValue,
  );
  return select(stack([compare(projection, '!=', 0)], 3), pixels, attrs.fillValue);
}

export const warps: Lowerings = { CropAndResize: cropAndResize, RotateWithOffset: rotate, Transform: transform };

import { backend_util, util } from '@tensorflow/tfjs-core';
import { type DType, elementsOf, type HostData } from '../../tensor.ts';
import type { Device, Inputs, Kernels } from '../device.ts';
import type { WasmDevice } from '../wasm.ts';
import { copyRow } from './permute.ts';

/** Replaces the gather kernel of TensorFlow.js, which reads the wrong slices if batchDims > 0. */
function gather(device: Device, { x, indices }: Inputs<'x' | 'indices'>, attrs: { axis: number; batchDims: number }) {
  const [axis = 0] = util.parseAxisParam(attrs.axis, x.shape);
  const shapes = backend_util.segment_util.collectGatherOpShapeInfo(x, indices, axis, attrs.batchDims);
  const write = (target: HostData) => {
    const { batchSize, outerSize, dimSize, sliceSize } = shapes;
    const source = device.view(x);
    const chosen = device.view(indices);
    const each = chosen.length / batchSize;
    for (let outer = 0; outer < batchSize * outerSize; outer++) {
      for (let at = 0; at < each; at++) {
        const index = chosen[Math.floor(outer / outerSize) * each + at]!;
        if (!(index >= 0 && index < dimSize)) {
          const advice = 'inputDim of an embedding must be greater than every index';
          throw new RangeError(`the index ${index} is not in 0 … ${dimSize - 1}; ${advice}`);
        }
        copyRow(source, (outer * dimSize + index) * sliceSize, target, (outer * each + at) * sliceSize, sliceSize);
      }
    }
  };
  return device.compute(shapes.outputShape, write, x.dtype);
}

type OneHotAttrs = { depth: number; onValue: number; offValue: number; dtype: DType };

/** Replaces the kernel of TensorFlow.js, which writes integer bits into float32 outputs. */
function oneHot(device: Device, { indices }: Inputs<'indices'>, { depth, onValue, offValue, dtype }: OneHotAttrs) {
  const write = (target: HostData) => {
    target.fill(offValue);
    for (const [row, index] of device.view(indices).entries())
      if (index >= 0 && index < depth) target[row * depth + index] = onValue;
  };
  return device.compute([...indices.shape, depth], write, dtype);
}

/** Sums the slices of x by segment id. Skips out-of-range ids, as TensorFlow does. */
function segmentSum(device: Device, { x, segmentIds }: Inputs<'x' | 'segmentIds'>, attrs: { numSegments: number }) {
  const sliceShape = x.shape.slice(segmentIds.shape.length);
  return device.compute([attrs.numSegments, ...sliceShape], (target) => {
    const source = device.floats(x);
    const size = elementsOf(sliceShape);
    target.fill(0);
    for (const [i, segment] of device.view(segmentIds).entries()) {
      if (segment < 0 || segment >= attrs.numSegments) continue;
      for (let k = 0; k < size; k++) target[segment * size + k]! += source[i * size + k]!;
    }
  });
}

/** Sums over leading axes, as for a bias gradient. It is faster than TensorFlow.js, which transposes `x` first. */
function sum(device: WasmDevice, { x }: Inputs<'x'>, attrs: { axis: number[]; keepDims?: boolean }) {
  const axes = util.parseAxisParam(attrs.axis, x.shape);
  const leading = axes.every((axis, index) => axis === index) && axes.length < x.shape.length;
  if (!leading || axes.length === 0 || x.dtype !== 'float32') return device.call('Sum', { x }, attrs);
  const shape = x.shape.slice(axes.length);
  return device.compute(attrs.keepDims ? backend_util.expandShapeToKeepDim(shape, axes) : shape, (target) => {
    const source = device.floats(x);
    const sums = new Float64Array(target.length);
    for (let at = 0; at < source.length; at += sums.length)
      for (let c = 0; c < sums.length; c++) sums[c]! += source[at + c]!;
    target.set(sums);
  });
}

export const indexing: Kernels<WasmDevice> = {
  GatherV2: gather,
  OneHot: oneHot,
  Sum: sum,
  UnsortedSegmentSum: segmentSum,
};

import { backend_util, util } from '@tensorflow/tfjs-core';
import { input, type Kernel } from '../kernel.ts';

/** Gathers slices of x at `indices`. The stock kernel reads the wrong slices if batchDims > 0. */
export const gather: Kernel = ({ device }, inputs, attrs) => {
  const [x, indices] = [input(inputs, 'x'), input(inputs, 'indices')];
  const [axis = 0] = util.parseAxisParam(attrs['axis'] as number, x.shape);
  const { batchSize, outerSize, dimSize, sliceSize, outputShape } = backend_util.segment_util.collectGatherOpShapeInfo(
    x,
    indices,
    axis,
    attrs['batchDims'] as number,
  );
  const out = device.allocate(outputShape, x.dtype as 'float32');
  if (!device.computes) return out;
  const [source, chosen, target] = [device.view(x), device.view(indices), device.view(out)];
  const each = chosen.length / batchSize;
  let to = 0;
  for (let outer = 0; outer < batchSize * outerSize; outer++) {
    const first = Math.floor(outer / outerSize) * each;
    for (let at = first; at < first + each; at++) {
      const index = chosen[at] as number;
      if (!(index >= 0 && index < dimSize)) {
        const advice = 'inputDim of an embedding must be greater than every index';
        throw new RangeError(`the index ${index} is not in 0 … ${dimSize - 1}; ${advice}`);
      }
      const from = (outer * dimSize + index) * sliceSize;
      for (let i = 0; i < sliceSize; i++, to++) target[to] = source[from + i] as number;
    }
  }
  return out;
};

import { type TensorInfo, tf } from '../../worker/engine/tf.ts';

type KernelFunc = ReturnType<typeof tf.getKernel>['kernelFunc'];

/** The subset of the TensorFlow.js CPU backend used here. */
interface CpuBackend {
  bufferSync: (tensor: TensorInfo) => {
    size: number;
    indexToLoc: (index: number) => number[];
    get: (...coordinate: number[]) => number;
  };
  makeTensorInfo: (shape: number[], dtype: string, values: ArrayLike<number>) => TensorInfo;
}

const [kernel, backendName] = ['MaxPool3DGrad', 'cpu'];

/**
 * Runs `body` with a corrected MaxPool3DGrad kernel. On ties the first element gets the gradient, as in PyTorch and in
 * TensorFlow.js's 2D pooling. The stock 3D kernel picks the last one, and picks wrong elements if the window's height
 * and width differ.
 */
export function withMaxPool3dGradFix<T>(body: () => T): T {
  const { kernelFunc: stock } = tf.getKernel(kernel, backendName);
  const replaceBy = (kernelFunc: KernelFunc) => {
    tf.unregisterKernel(kernel, backendName);
    tf.registerKernel({ kernelName: kernel, backendName, kernelFunc });
  };
  replaceBy(gradient);
  try {
    return body();
  } finally {
    replaceBy(stock);
  }
}

const gradient: KernelFunc = ({ inputs, attrs, backend }) => {
  const { input, dy } = inputs as { input: TensorInfo; dy: TensorInfo };
  const { filterSize, strides, pad } = attrs as { filterSize: number; strides: number; pad: 'same' | 'valid' };
  const window = tf.backend_util.computePool3DInfo(input.shape as never, filterSize, strides, 1, pad);
  const { front, top, left } = window.padInfo;
  const reference = backend as CpuBackend;
  const [x, upstream] = [reference.bufferSync(input), reference.bufferSync(dy)];
  const result = tf.buffer(input.shape);
  const within = (start: number, size: number, end: number) =>
    Array.from({ length: size }, (_, at) => start + at).filter((at) => at >= 0 && at < end);
  for (let output = 0; output < upstream.size; output++) {
    const [n, depth, row, column, channel] = upstream.indexToLoc(output) as [number, number, number, number, number];
    const depths = within(depth * window.strideDepth - front, window.filterDepth, window.inDepth);
    const rows = within(row * window.strideHeight - top, window.filterHeight, window.inHeight);
    const columns = within(column * window.strideWidth - left, window.filterWidth, window.inWidth);
    const coordinates = depths.flatMap((d) => rows.flatMap((r) => columns.map((c) => [n, d, r, c, channel])));
    const values = coordinates.map((coordinate) => x.get(...coordinate));
    const first = coordinates[values.indexOf(Math.max(...values))];
    if (first === undefined) continue; // the window contains NaN
    result.set(result.get(...first) + upstream.get(n, depth, row, column, channel), ...first);
  }
  return reference.makeTensorInfo(input.shape, 'float32', result.values);
};

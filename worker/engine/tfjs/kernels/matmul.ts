import { broadcast_util, type TensorInfo } from '@tensorflow/tfjs-core';
import type { KernelAttrs } from '../../kernel-call.ts';
import { elementsOf } from '../../tensor.ts';
import { type Device, type Inputs, type Kernels, reshaped } from '../device.ts';
import type { WasmDevice } from '../wasm.ts';
import { transpose } from './permute.ts';

type Factors = Inputs<'a' | 'b'>;

/** Below this many multiplications, TensorFlow.js's scalar matmul loop is faster than setting up XNNPACK. */
const smallProduct = 4096;

/**
 * Wraps a TensorFlow.js matmul kernel, which is only fast for a single pair of untransposed matrices. The wrapper
 * transposes the operands first, and loops over the batch.
 */
function matmul(kernel: string) {
  return (device: WasmDevice, inputs: Factors, attrs: { transposeA?: boolean; transposeB?: boolean }) => {
    const a = attrs.transposeA ? transposed(device, inputs.a) : device.alias(inputs.a);
    const b = attrs.transposeB ? transposed(device, inputs.b) : device.alias(inputs.b);
    const out = product(device, kernel, { ...inputs, a, b }, attrs);
    device.release(a, b);
    return out;
  };
}

function product(device: WasmDevice, kernel: string, inputs: Factors, attrs: KernelAttrs): TensorInfo {
  const { a, b } = inputs;
  const [rows, inner] = a.shape.slice(-2) as [number, number];
  const columns = b.shape.at(-1)!;
  const outer = broadcast_util.assertAndGetBroadcastShape(a.shape.slice(0, -2), b.shape.slice(0, -2));
  const count = elementsOf(outer);
  // TensorFlow.js's kernel supports only simple broadcasting. Each operand must be either a single matrix, or have as
  // many matrices as the result.
  const isFlatBatch = [a, b].every(({ shape }) => [1, count].includes(elementsOf(shape.slice(0, -2))));
  // For small matrices, TensorFlow.js uses a scalar loop that indexes the bias incorrectly. So only the plain
  // BatchMatMul kernel may use that loop. The fused kernel, which adds a bias, never counts as small.
  const isSmall = rows * inner * columns < smallProduct && kernel === 'BatchMatMul';
  if (count === 1 || (isSmall && isFlatBatch)) {
    if (kernel === 'BatchMatMul' || a.shape.length > 2) return multiply(device, kernel, inputs, attrs);
    const flat = { ...inputs, a: reshaped(a, [1, rows, inner]), b: reshaped(b, [1, inner, columns]) };
    return reshaped(multiply(device, kernel, flat, attrs), [rows, columns]);
  }
  const out = device.allocate([...outer, rows, columns]);
  // In a dry run, the device only tracks shapes and memory. It is then enough to multiply one pair of matrices, because
  // every pair allocates the same amount of memory.
  for (let i = 0; i < (device.computes ? count : Math.min(count, 1)); i++) {
    const part = device.withSlice(a, matrixIndex(a, outer, i) * rows * inner, [1, rows, inner], (left) =>
      device.withSlice(b, matrixIndex(b, outer, i) * inner * columns, [1, inner, columns], (right) =>
        multiply(device, kernel, { ...inputs, a: left, b: right }, attrs),
      ),
    );
    if (device.computes) device.floats(out).set(device.floats(part), i * rows * columns);
    device.release(part);
  }
  return out;
}

/** Converts `position`, a flat index into the broadcast `batchShape`, to the index of a matrix in one operand. */
function matrixIndex({ shape }: TensorInfo, batchShape: readonly number[], position: number): number {
  let index = 0;
  let stride = 1;
  let rest = position;
  for (let axis = -1; axis >= 2 - shape.length; axis--) {
    const size = shape.at(axis - 2)!;
    index += (rest % size) * stride;
    stride *= size;
    rest = Math.floor(rest / batchShape.at(axis)!);
  }
  return index;
}

/**
 * Runs TensorFlow.js's kernel on untransposed operands. If `b` was reshaped, it gets a temporary tensor id. XNNPACK
 * caches a packed copy of `b` by id, and would otherwise reuse the copy that has the old shape.
 */
export function multiply(device: WasmDevice, kernel: string, inputs: Factors, attrs: KernelAttrs): TensorInfo {
  const plain = { ...attrs, transposeA: false, transposeB: false };
  const call = (b: TensorInfo) => device.call(kernel, { ...inputs, b }, plain);
  const { b } = inputs;
  const isReshaped = device.backend.dataIdMap.get(b.dataId).shape.slice(-2).join() !== b.shape.slice(-2).join();
  return isReshaped ? device.withSlice(b, 0, b.shape, call) : call(b);
}

function transposed(device: Device, x: TensorInfo): TensorInfo {
  const [rows, columns] = x.shape.slice(-2) as [number, number];
  const shape = [...x.shape.slice(0, -2), columns, rows];
  if (rows === 1 || columns === 1) return device.alias(x, shape);
  return device.compute(shape, (target) => {
    const source = device.view(x);
    for (let at = 0; at < source.length; at += rows * columns)
      transpose(source, { at, rowStride: columns }, target, { at, rowStride: rows }, rows, columns);
  });
}

export const matmuls: Kernels<WasmDevice> = {
  BatchMatMul: matmul('BatchMatMul'),
  _FusedMatMul: matmul('_FusedMatMul'),
};

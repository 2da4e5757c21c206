import { broadcast_util, type TensorInfo } from '@tensorflow/tfjs-core';
import type { KernelAttrs } from '../../kernel-call.ts';
import { elementsOf } from '../../tensor.ts';
import { type Device, floats, type KernelInputs, reshaped } from '../device.ts';
import { call, input, type Kernel, type KernelContext } from '../kernel.ts';
import { transpose } from './permute.ts';

/** Below this many multiplications, the stock scalar loop is faster than setting up XNNPACK. */
const smallProduct = 4096;

/**
 * BatchMatMul and _FusedMatMul. The stock kernels are only fast for one pair of untransposed matrices, so this
 * materializes transposes and loops over the batch.
 */
export function matmul(kernel: 'BatchMatMul' | '_FusedMatMul'): Kernel {
  return (context, inputs, attrs) => {
    const { device } = context;
    const a = materializeTranspose(device, input(inputs, 'a'), attrs['transposeA'] === true);
    const b = materializeTranspose(device, input(inputs, 'b'), attrs['transposeB'] === true);
    const out = product(context, kernel, { ...inputs, a: a.info, b: b.info }, attrs);
    if (a.temporary) device.release(a.info);
    if (b.temporary) device.release(b.info);
    return out;
  };
}

function product(
  context: KernelContext,
  kernel: string,
  inputs: KernelInputs & { a: TensorInfo; b: TensorInfo },
  attrs: KernelAttrs,
): TensorInfo {
  const { device } = context;
  const { a, b } = inputs;
  const [rows, inner] = a.shape.slice(-2) as [number, number];
  const columns = b.shape.at(-1);
  const outer = broadcast_util.assertAndGetBroadcastShape(a.shape.slice(0, -2), b.shape.slice(0, -2));
  const count = elementsOf(outer);
  // The stock kernel flattens the batch axes, so it cannot broadcast only some of them.
  const isFlatBatch = [a, b].every(({ shape }) => [1, count].includes(elementsOf(shape.slice(0, -2))));
  // The scalar loop indexes the bias incorrectly, so fused matmuls must avoid it.
  const isSmall = rows * inner * columns < smallProduct && kernel === 'BatchMatMul';
  if (count === 1 || (isSmall && isFlatBatch)) {
    if (kernel === 'BatchMatMul' || a.shape.length > 2) return multiply(context, kernel, inputs, attrs);
    const flat = { ...inputs, a: reshaped(a, [1, rows, inner]), b: reshaped(b, [1, inner, columns]) };
    return reshaped(multiply(context, kernel, flat, attrs), [rows, columns]);
  }
  const out = device.allocate([...outer, rows, columns], 'float32');
  for (let i = 0; i < count; i++) {
    const part = device.withSlice(a, matrixIndex(a, outer, i) * rows * inner, [1, rows, inner], (left) =>
      device.withSlice(b, matrixIndex(b, outer, i) * inner * columns, [1, inner, columns], (right) =>
        multiply(context, kernel, { ...inputs, a: left, b: right }, attrs),
      ),
    );
    if (device.computes) floats(device, out).set(floats(device, part), i * rows * columns);
    device.release(part);
  }
  return out;
}

/** The matrix of an operand that is broadcast to the row-major `position` in `batchShape`. */
function matrixIndex({ shape }: TensorInfo, batchShape: readonly number[], position: number): number {
  let [index, stride, rest] = [0, 1, position];
  for (let axis = -1; axis >= 2 - shape.length; axis--) {
    const size = shape.at(axis - 2);
    index += (rest % size) * stride;
    stride *= size;
    rest = Math.floor(rest / (batchShape.at(axis) as number));
  }
  return index;
}

/** Runs the stock kernel on untransposed operands. */
export function multiply(
  context: KernelContext,
  kernel: string,
  inputs: KernelInputs & { b: TensorInfo },
  attrs: KernelAttrs,
): TensorInfo {
  const plain = { ...attrs, transposeA: false, transposeB: false };
  return context.device.withMatmulOperand(inputs.b, (b) => call(context, kernel, { ...inputs, b }, plain));
}

function materializeTranspose(
  device: Device,
  info: TensorInfo,
  transposed: boolean,
): { info: TensorInfo; temporary: boolean } {
  if (!transposed) return { info, temporary: false };
  const [rows, columns] = info.shape.slice(-2) as [number, number];
  const outer = info.shape.slice(0, -2);
  if (rows === 1 || columns === 1) return { info: reshaped(info, [...outer, columns, rows]), temporary: false };
  const out = device.allocate([...outer, columns, rows], 'float32');
  if (device.computes) {
    const source = floats(device, info);
    const target = floats(device, out);
    for (let at = 0; at < source.length; at += rows * columns) {
      transpose(source, { at, rowStride: columns }, target, { at, rowStride: rows }, rows, columns);
    }
  }
  return { info: out, temporary: true };
}

import type { EpilogueAttrs } from '../../../kernel-attributes.ts';
import { elementsOf } from '../../../tensor.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import { type Capture, switchCase } from '../stablehlo/control.ts';
import {
  broadcast,
  broadcastShape,
  div,
  einsum,
  materialize,
  pad,
  reshape,
  sizeOf,
  sliceAxis,
  sub,
  transpose,
} from '../stablehlo/ops.ts';
import { type EpilogueInputs, epilogue } from './activation.ts';
import type { Context, Inputs, Lowerings } from './lowering.ts';

type MatMulAttrs = EpilogueAttrs & {
  transposeA?: boolean;
  transposeB?: boolean;
  isFloat32?: boolean;
  /** Keeps XLA from merging the matmul with an addition that follows it. */
  isMaterialized?: boolean;
};

const minSwappedElements = 2 ** 18;

/** Whether `w` is a large weight that has more elements than both the input `x` and the output. */
const isMuchLarger = (w: Tensor, x: Tensor) =>
  elementsOf(w.shape) >= minSwappedElements && sizeOf(x, 0) < Math.min(...w.shape);

/** Each size has its own code. Eight sizes skip hardly more padding than four, and take longer to compile. */
const rowSizes = 4;

/** Calls `multiply` with the smallest of a few numbers of rows that includes the first `usedRows` of `rows`. */
function withFewestRows(usedRows: Tensor, rows: number, multiply: (rows: number, inner: Capture) => Tensor): Tensor {
  const stepRows = Math.ceil(rows / rowSizes);
  const sizes = Array.from({ length: Math.ceil(rows / stepRows) }, (_, at) => Math.min(rows, (at + 1) * stepRows));
  // The division rounds towards 0, so a pass without rows takes the first size too.
  const index = div(sub(reshape(usedRows, []), 1), stepRows);
  return switchCase(
    index,
    sizes.map((size) => (inner) => multiply(size, inner)),
  );
}

/** If `usedRows` is set, the later rows of `a` may count as 0. With `transposeA`, the rows are what is summed. */
function matMul(inputs: Inputs<'a' | 'b', 'usedRows'> & EpilogueInputs, attrs: MatMulAttrs, context: Context): Tensor {
  const precision = attrs.isFloat32 ? 'float32' : context.precision;
  const { a, b, usedRows, bias, preluActivationWeights } = inputs;
  const left = attrs.transposeA ? 'km' : 'mk';
  const right = attrs.transposeB ? 'nk' : 'kn';
  const batch = broadcastShape(a.shape.slice(0, -2), b.shape.slice(0, -2));
  const shape = [...batch, sizeOf(a, attrs.transposeA ? -1 : -2), sizeOf(b, attrs.transposeB ? -2 : -1)];
  const isMatrix = (x: Tensor) => elementsOf(x.shape.slice(0, -2)) === 1;
  const asMatrix = (x: Tensor) => reshape(x, [elementsOf(x.shape.slice(0, -1)), sizeOf(x, -1)]);
  const asBatch = (x: Tensor) =>
    reshape(broadcast(x, [...batch, ...x.shape.slice(-2)]), [elementsOf(batch), ...x.shape.slice(-2)]);
  const ofMatrices = (x: Tensor, w: Tensor) => {
    if (context.platform === 'cuda' || left !== 'mk' || right !== 'nk' || !isMuchLarger(w, x))
      return einsum(`${left},${right}->mn`, x, w, precision);
    // For x · Wᵀ, XLA on CPUs would transpose the large W. So compute W · xᵀ and transpose the small result instead.
    // `materialize` is an optimization barrier, which keeps XLA from undoing this.
    return transpose(materialize(einsum('nk,mk->nm', w, x, precision)), [1, 0]);
  };
  const ofUsedRows = (x: Tensor, w: Tensor) => {
    if (usedRows === undefined) return ofMatrices(x, w);
    const rows = sizeOf(x, 0);
    return withFewestRows(usedRows, rows, (size, inner) => {
      const firstRows = (matrix: Tensor) => sliceAxis(inner(matrix), 0, 0, size);
      if (attrs.transposeA) return ofMatrices(firstRows(x), firstRows(w));
      return pad(ofMatrices(firstRows(x), inner(w)), [[0, rows - size]]);
    });
  };
  const product =
    isMatrix(b) && (isMatrix(a) || !attrs.transposeA)
      ? ofUsedRows(asMatrix(a), asMatrix(b))
      : einsum(`b${left},b${right}->bmn`, asBatch(a), asBatch(b), precision);
  // If possible, add the bias before reshaping. A reshape in between could keep XLA from fusing the bias into cuBLAS.
  const isPerColumn = [bias, preluActivationWeights].every((x) => x === undefined || x.shape.length <= 1);
  const result = epilogue(isPerColumn ? product : reshape(product, shape), inputs, attrs);
  return reshape(attrs.isMaterialized ? materialize(result) : result, shape);
}

export const matmuls: Lowerings = { BatchMatMul: matMul, _FusedMatMul: matMul };

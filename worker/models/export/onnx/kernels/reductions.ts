import { type EpilogueAttrs, resolveAxes } from '../../../../engine/kernel-attributes.ts';
import { elementsOf } from '../../../../engine/tensor.ts';
import { dataTypes, isImage, reshape, type Tensor, valueOf } from '../builder.ts';
import { type EpilogueInputs, epilogue } from './elementwise.ts';
import { oneHot } from './shapes.ts';
import { axisOf, type Context, type Inputs, range, type Translation, type Translations } from './translation.ts';

type ReductionAttrs = { axis?: number | number[]; reductionIndices?: number | number[] };

function reduction(op: string): Translation {
  return ({ x }: Inputs<'x'>, { axis, reductionIndices }: ReductionAttrs, { builder, result }) => {
    const axes = resolveAxes(axis ?? reductionIndices ?? range(x.shape.length), x.shape);
    if (op === 'ReduceMean' && isImage(x) && axes.join() === '1,2') {
      const pooled = builder.op('GlobalAveragePool', [builder.channelsFirst(x)]);
      return valueOf(pooled, { ...result, shape: [x.shape[0]!, x.shape[3]!, 1, 1] });
    }
    const operand = builder.cast(x, result.dtype === 'bool' ? 'int32' : result.dtype);
    const keepdims = Number(result.shape.length === x.shape.length);
    const reduced = builder.op(op, [operand, builder.sizes(axes)], { keepdims, noop_with_empty_axes: 1 });
    return builder.cast(valueOf(reduced, { ...result, dtype: operand.dtype }), result.dtype);
  };
}

const extremum =
  (op: string): Translation =>
  ({ x }: Inputs<'x'>, { axis = 0 }: { axis?: number }, { builder }) =>
    builder.op('Cast', [builder.op(op, [x], { axis, keepdims: 0 })], { to: dataTypes.int32 });

type MatMulAttrs = EpilogueAttrs & { transposeA?: boolean; transposeB?: boolean };

function matMul({ a, b, ...rest }: Inputs<'a' | 'b'> & EpilogueInputs, attrs: MatMulAttrs, context: Context): Tensor {
  const { builder, result } = context;
  const isMatrix = ({ shape }: Tensor) => elementsOf(shape.slice(0, -2)) === 1;
  const asMatrix = (x: Tensor) => reshape(x, [elementsOf(x.shape.slice(0, -1)), x.shape.at(-1)!]);
  if (!isMatrix(b) || (attrs.transposeA && !isMatrix(a))) {
    const swapped = (x: Tensor) =>
      builder.transpose(x, [...range(x.shape.length - 2), x.shape.length - 1, x.shape.length - 2]);
    const product = builder.op('MatMul', [attrs.transposeA ? swapped(a) : a, attrs.transposeB ? swapped(b) : b]);
    return epilogue(valueOf(product, result), rest, attrs, context);
  }
  const { bias, ...others } = rest;
  const columns = result.shape.at(-1)!;
  const isPerColumn = ({ shape }: Tensor) => shape.length === 1;
  const attributes = { transA: Number(attrs.transposeA === true), transB: Number(attrs.transposeB === true) };
  const type = { ...result, shape: [elementsOf(result.shape) / columns, columns] };
  const gemm = (operands: Tensor[]) =>
    valueOf(builder.op('Gemm', [asMatrix(a), asMatrix(b), ...operands], attributes), type);
  if (!Object.values(rest).every(isPerColumn)) return epilogue(reshape(gemm([]), result.shape), rest, attrs, context);
  return epilogue(gemm(bias ? [bias] : []), others, attrs, { builder, result: type });
}

/** Multiplies each token with all matrices, and keeps the selected products. ONNX has no grouped matmul. */
function groupedLinear(
  { x, weights, groups }: Inputs<'x' | 'weights' | 'groups'>,
  { sums }: { sums: boolean },
  { builder }: Context,
): string {
  const [numGroups, outputs, inputs] = weights.shape as [number, number, number];
  const [tokens, k] = groups.shape as [number, number];
  const rows = elementsOf(x.shape) / inputs;
  const factors = [reshape(x, [rows, inputs]), reshape(weights, [numGroups * outputs, inputs])];
  const products = valueOf(builder.op('Gemm', factors, { transB: 1 }), { ...x, shape: [rows, numGroups * outputs] });
  const isChosen = builder.cast(oneHot(builder, groups, numGroups), 'float32');
  const chosen = builder.op('Mul', [
    reshape(products, [tokens, rows / tokens, numGroups, outputs]),
    reshape(isChosen, [tokens, k, numGroups, 1]),
  ]);
  return builder.op('ReduceSum', [chosen, builder.sizes(sums ? [1, 2] : [2])], { keepdims: 0 });
}

export const reductions: Translations = {
  All: reduction('ReduceMin'),
  Any: reduction('ReduceMax'),
  ArgMax: extremum('ArgMax'),
  ArgMin: extremum('ArgMin'),
  BatchMatMul: matMul,
  Cumsum: ({ x }: Inputs<'x'>, attrs: { axis: number; exclusive?: boolean; reverse?: boolean }, { builder }) =>
    builder.op('CumSum', [x, builder.sizes(attrs.axis)], {
      exclusive: Number(attrs.exclusive === true),
      reverse: Number(attrs.reverse === true),
    }),
  _FusedMatMul: matMul,
  GroupedLinear: groupedLinear,
  LayerNormalization: ({ x, gamma, beta }: Inputs<'x' | 'gamma' | 'beta'>, attrs: { epsilon: number }, { builder }) => {
    const vectors = [gamma, beta].map((each) => reshape(each, x.shape.slice(-1)));
    return builder.op('LayerNormalization', [x, ...vectors], { epsilon: { float: attrs.epsilon } });
  },
  Max: reduction('ReduceMax'),
  Mean: reduction('ReduceMean'),
  Min: reduction('ReduceMin'),
  Prod: reduction('ReduceProd'),
  Softmax: ({ logits }: Inputs<'logits'>, { dim = -1 }: { dim?: number }, { builder }) =>
    builder.op('Softmax', [logits], { axis: axisOf(dim, logits) }),
  Sum: reduction('ReduceSum'),
  TopK: ({ x }: Inputs<'x'>, { k }: { k: number }, { builder, result }) => {
    const [values, indices] = builder.multiple('TopK', [x, builder.sizes([k])], 2) as [string, string];
    const int32Indices = builder.op('Cast', [indices], { to: dataTypes.int32 });
    return [valueOf(values, result), valueOf(int32Indices, { ...result, dtype: 'int32' })];
  },
};

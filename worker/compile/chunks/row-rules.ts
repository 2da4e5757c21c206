import { type KernelAttrs, type KernelCall, unaryKernels } from '../../engine/kernel-call.ts';
import { elementsOf } from '../../engine/tensor.ts';

/*
 * Says which kernels treat each row alone, and can therefore run on one chunk of rows after another. A row is usually a
 * token. The leading axes of a tensor hold its rows, so a chunk is a contiguous part of its memory, and a reshape of a
 * chunk is the chunk of the reshape.
 */

type Shape = readonly number[];
type ShapeOf = (id: number) => Shape;

export interface RowRule {
  /** The names of the inputs that each chunk reads whole, such as a weight. The other inputs are cut into chunks. */
  whole: readonly string[];
  /** Whether the outputs of the chunks are added, as for a weight gradient. Otherwise they are concatenated. */
  sums: boolean;
}

const elementwise = new Set([
  ...unaryKernels,
  ...'Add AddN Sub Multiply RealDiv Pow Maximum Minimum SquaredDifference Select Cast ClipByValue Step'.split(' '),
  ...'Equal NotEqual Greater GreaterEqual Less LessEqual LogicalAnd LogicalOr IsNan LeakyRelu ReluGrad'.split(' '),
  ...'ZerosLike OnesLike Materialize'.split(' '),
]);

export const isElementwise = ({ kernel }: KernelCall): boolean => elementwise.has(kernel);
export const isOneMatrix = (shape: Shape): boolean => elementsOf(shape.slice(0, -2)) === 1;

/**
 * The last of the leading axes that hold the rows: 1 for `[batchSize, length, features]`. A first axis may also have
 * several entries for each row, as in `[rows × topK, features]`. Undefined if the shape has no rows.
 */
export function rowAxisOf(shape: Shape, rows: number): number | undefined {
  let outer = 1;
  for (const [axis, size] of shape.entries()) {
    if (outer * size === rows || (outer === 1 && size % rows === 0)) return axis;
    outer *= size;
  }
  return undefined;
}

/** The shape of `size` of a tensor's rows. It has the tensor's rank, so attributes that name axes stay valid. */
export function chunkShapeOf(shape: Shape, rows: number, size: number): number[] {
  const axis = rowAxisOf(shape, rows)!;
  const perRow = elementsOf(shape.slice(0, axis + 1)) / rows;
  return [...Array<number>(axis).fill(1), perRow * size, ...shape.slice(axis + 1)];
}

/** The attributes of a call for one chunk, whose output has the given shape. */
export function chunkAttrsOf({ kernel, attrs }: KernelCall, shape: Shape): KernelAttrs {
  if (kernel === 'Slice') return { ...attrs, size: shape };
  return /^(Fill|RandomUniform|Reshape)$/.test(kernel) ? { ...attrs, shape } : attrs;
}

/** The axes of an elementwise kernel's operand that are broadcast to the leading axes of the output, up to `axis`. */
export function alignedRowAxes(operand: Shape, output: Shape, axis: number): Shape {
  return operand.slice(0, Math.max(0, axis + 1 - (output.length - operand.length)));
}

/** Returns undefined if the call's rows depend on each other, or if the kernel is not known to keep them apart. */
export function rowRuleOf(call: KernelCall, shapeOf: ShapeOf, rows: number): RowRule | undefined {
  const { kernel, inputs, outputs } = call;
  if (kernel.endsWith('MatMul')) return ruleOfMatMul(call, shapeOf, rows);
  if (isElementwise(call)) return ruleOfElementwise(call, shapeOf, rows);
  if (/^(GroupedLinear|SoftmaxCrossEntropy)/.test(kernel)) {
    const byRow = shapeOf((inputs['groups'] ?? inputs['logits']) as number);
    const rule = { whole: ['weights', 'addedWeights'], sums: kernel === 'GroupedLinearGrad' };
    return rowAxisOf(byRow, rows) === 0 ? rule : undefined;
  }
  const tensors = [...Object.values(inputs).flat(), ...outputs].map(shapeOf);
  const byRow = { whole: ['keys'], sums: false };
  if (kernel === 'Reshape') return tensors.every((shape) => rowAxisOf(shape, rows) !== undefined) ? byRow : undefined;
  if (kernel === 'Fill' || kernel === 'RandomUniform')
    return rowAxisOf(tensors.at(-1)!, rows) === undefined ? undefined : byRow;

  const x = tensors[0] ?? [];
  const axis = rowAxisOf(x, rows);
  const mixed = mixedAxesOf(call, x.length);
  if (axis === undefined || mixed === undefined) return undefined;
  const rowAxes = x.slice(0, axis + 1);
  if (kernel === 'Sum' && rowAxes.every((size, at) => size === 1 || mixed.includes(at)))
    return { whole: [], sums: true };
  const keepsRows = tensors.every((shape) => shape.slice(0, axis + 1).join() === rowAxes.join());
  return keepsRows && mixed.every((each) => each > axis) ? byRow : undefined;
}

/**
 * The axes along which a kernel combines or moves elements. Undefined for an unknown kernel. A kernel that only resizes
 * axes has none, because its shapes show whether it leaves the rows alone.
 */
function mixedAxesOf({ kernel, attrs }: KernelCall, rank: number): number[] | undefined {
  const all = [...Array(rank).keys()];
  if (/^(Concat|SplitV|Slice|Tile|OneHot)$/.test(kernel)) return [];
  if (kernel === 'PadV2')
    return all.filter((axis) => (attrs['paddings'] as number[][])[axis]!.some((pad) => pad !== 0));
  if (kernel === 'Softmax' || kernel === 'TopK') return [rank - 1];
  if (kernel === 'Transpose') return (attrs['perm'] as number[]).filter((from, to) => from !== to);
  if (!/^(Sum|Mean|Max|Min|ArgMax)$/.test(kernel)) return undefined;
  const axes = (attrs['axis'] ?? attrs['reductionIndices'] ?? all) as number | number[];
  return [axes].flat().map((axis) => (axis + rank) % rank);
}

function ruleOfMatMul({ kernel, inputs, attrs }: KernelCall, shapeOf: ShapeOf, rows: number): RowRule | undefined {
  const { a, b, ...others } = inputs as Record<'a' | 'b', number>;
  const hasRows = (id: number) => (rowAxisOf(shapeOf(id), rows) ?? Infinity) < shapeOf(id).length - 1;
  if (!hasRows(a) || !isOneMatrix(shapeOf(b))) return undefined;
  if (attrs['transposeA']) {
    const sumsRows = kernel === 'BatchMatMul' && !attrs['transposeB'] && isOneMatrix(shapeOf(a));
    return sumsRows ? { whole: [], sums: true } : undefined;
  }
  const isPerColumn = Object.values<number>(others).every((id) => shapeOf(id).length <= 1);
  return isPerColumn ? { whole: ['b', ...Object.keys(others)], sums: false } : undefined;
}

function ruleOfElementwise({ inputs, outputs }: KernelCall, shapeOf: ShapeOf, rows: number): RowRule | undefined {
  const output = shapeOf(outputs[0]!);
  const axis = rowAxisOf(output, rows);
  if (axis === undefined) return undefined;
  const whole: string[] = [];
  for (const [name, ids] of Object.entries(inputs)) {
    const counts = [ids].flat().map((id) => elementsOf(alignedRowAxes(shapeOf(id), output, axis)));
    if (counts.every((count) => count === 1)) whole.push(name);
    else if (counts.some((count) => count !== elementsOf(output.slice(0, axis + 1)))) return undefined;
  }
  return { whole, sums: false };
}

/** Like `mapInputs`, but also tells `of` whether the call reads the tensor whole. */
export function mapOperands(
  { inputs }: KernelCall,
  { whole }: RowRule,
  of: (id: number, isWhole: boolean) => number,
): KernelCall['inputs'] {
  const entries = Object.entries(inputs).map(([name, ids]) => {
    const mapped = (id: number) => of(id, whole.includes(name));
    return [name, typeof ids === 'number' ? mapped(ids) : ids.map(mapped)] as const;
  });
  return Object.fromEntries(entries);
}

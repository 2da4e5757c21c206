import { type Blocking, blockingOf } from '../../../grouped-blocks.ts';
import { elementsOf } from '../../../tensor.ts';
import type { GroupedLinearAttrs } from '../../../tfjs/layers/grouped-linear.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import { argsort, dynamicRow, forLoop, withDynamicRow } from '../stablehlo/control.ts';
import {
  add,
  compare,
  concatenate,
  div,
  einsum,
  gather,
  materialize,
  max,
  min,
  mul,
  operandType,
  reshape,
  scan,
  select,
  sizeOf,
  sub,
  sum,
} from '../stablehlo/ops.ts';
import { convert } from '../stablehlo/types.ts';
import { oneHotMask } from './indexing.ts';
import type { Context, Inputs, Lowerings } from './lowering.ts';

/*
 * The grouped matmul from ordinary ops, because XLA expands `ragged_dot` to a product with all groups. An assignment is
 * an index into `groups`: one token and one of its k matrices. The assignments are sorted by group and cut into blocks;
 * see grouped-blocks.ts. The first blocks are one batched matmul with the weights. The extra blocks are another on a
 * GPU, where a loop of unknown length would wait for the host in each iteration. On a CPU they are such a loop.
 */

/** `[blocks, rows]`, or `[rows]` for one block. */
interface Blocks {
  assignments: Tensor;
  /** False for padding, whose assignments are valid but arbitrary. */
  isUsed: Tensor;
}

interface Layout extends Blocking {
  first: Blocks;
  extra: Blocks;
  /** `[maxExtraBlocks]`. */
  groupOfExtra: Tensor;
  /** The number of extra blocks in use, which come first. */
  extraCount: Tensor;
  /** For each assignment, its row among those of all first blocks and then all extra blocks. */
  slots: Tensor;
}

/** Equal ops are emitted once, so all matmuls of a layer share one layout. */
function layOut(groups: Tensor, numGroups: number, { platform, builder }: Context): Layout {
  const rows = elementsOf(groups.shape);
  const blocking = blockingOf(rows, numGroups, platform === 'cpu' ? 'cpu' : 'gpu');
  const { firstRows, blockRows, maxExtraBlocks } = blocking;
  const column = (x: Tensor) => reshape(x, [sizeOf(x, 0), 1]);
  const groupOf = reshape(groups, [rows]);
  const order = argsort(groupOf);
  const sizes = sum(oneHotMask(groupOf, numGroups), [0]);
  const ends = scan('sum', sizes, 0);
  const starts = sub(ends, sizes);
  const blocksAt = (firstPositions: Tensor, groupEnds: Tensor, length: number): Blocks => {
    const positions = add(column(firstPositions), builder.iota([length], 0));
    return { assignments: materialize(gather(order, [positions])), isUsed: compare(positions, '<', column(groupEnds)) };
  };

  const extraCounts = div(add(max(sub(sizes, firstRows), 0), blockRows - 1), blockRows);
  const extraEnds = scan('sum', extraCounts, 0);
  const extraStarts = sub(extraEnds, extraCounts);
  const block = builder.iota([maxExtraBlocks], 0);
  const groupOfExtra = min(sum(compare(extraEnds, '<=', column(block)), [1]), numGroups - 1);
  const ofExtra = (byGroup: Tensor) => gather(byGroup, [groupOfExtra]);
  const extraPositions = add(add(ofExtra(starts), firstRows), mul(sub(block, ofExtra(extraStarts)), blockRows));

  const rank = sub(argsort(order), gather(starts, [groupOf]));
  const firstSlots = add(mul(groupOf, firstRows), rank);
  const extraSlots = add(mul(gather(extraStarts, [groupOf]), blockRows), add(rank, (numGroups - 1) * firstRows));
  return {
    ...blocking,
    first: blocksAt(starts, ends, firstRows),
    extra: blocksAt(extraPositions, ofExtra(ends), blockRows),
    groupOfExtra,
    extraCount: sum(extraCounts),
    slots: materialize(reshape(select(compare(rank, '<', firstRows), firstSlots, extraSlots), groups.shape)),
  };
}

/** The rows of `x` for some assignments. A matrix has one row for all assignments of a token. */
function rowsOf(x: Tensor, groups: Tensor, assignments: Tensor): Tensor {
  if (x.shape.length === 2) return gather(x, [div(assignments, sizeOf(groups, 1))]);
  return gather(reshape(x, [elementsOf(groups.shape), sizeOf(x, -1)]), [assignments]);
}

function groupedLinear(
  { x, weights, groups }: Inputs<'x' | 'weights' | 'groups'>,
  { transposed, sums }: GroupedLinearAttrs,
  context: Context,
): Tensor {
  const { precision, platform, builder } = context;
  const type = operandType(precision);
  const { first, extra, groupOfExtra, extraCount, slots } = layOut(groups, sizeOf(weights, 0), context);
  const matrix = transposed ? 'io' : 'oi';
  const outputs = sizeOf(weights, transposed ? 2 : 1);
  const multiply = ({ assignments }: Blocks, matrices: Tensor) =>
    einsum(`bri,b${matrix}->bro`, rowsOf(convert(x, type), groups, assignments), matrices, precision);
  const multiplyExtra = () => {
    if (platform !== 'cpu') return multiply(extra, gather(convert(weights, type), [groupOfExtra]));
    const zeros = builder.constant(0, type, [...extra.assignments.shape, outputs]);
    return forLoop(extraCount, zeros, (block, products, inner) => {
      const rows = rowsOf(inner(x), groups, dynamicRow(inner(extra.assignments), block));
      const ofGroup = dynamicRow(inner(weights), dynamicRow(inner(groupOfExtra), block));
      return withDynamicRow(products, block, einsum(`ri,${matrix}->ro`, rows, ofGroup, precision));
    });
  };

  const asRows = (blocks: Tensor) => reshape(blocks, [elementsOf(blocks.shape) / outputs, outputs]);
  // A gather and a sum undo the permutation, since a scatter-add is not deterministic on GPUs.
  const y = gather(concatenate([asRows(multiply(first, weights)), asRows(multiplyExtra())], 0), [slots]);
  return sums ? sum(y, [1]) : y;
}

/** The gradient of `weights`. */
function groupedLinearGrad(
  { x, dy, groups }: Inputs<'x' | 'dy' | 'groups'>,
  { numGroups }: { numGroups: number },
  context: Context,
): Tensor {
  const { precision, platform } = context;
  const { first, extra, groupOfExtra, extraCount } = layOut(groups, numGroups, context);
  const multiply = (equation: string, { assignments, isUsed }: Blocks, of = { x, dy }) => {
    const dyRows = select(reshape(isUsed, [...isUsed.shape, 1]), rowsOf(of.dy, groups, assignments), 0);
    const type = platform === 'cpu' ? 'f32' : operandType(precision);
    return einsum(equation, dyRows, rowsOf(of.x, groups, assignments), precision, type);
  };

  const ofFirst = multiply('bro,bri->boi', first);
  if (platform === 'cpu') {
    return forLoop(extraCount, ofFirst, (block, gradient, inner) => {
      const group = dynamicRow(inner(groupOfExtra), block);
      const assignments = dynamicRow(inner(extra.assignments), block);
      const isUsed = dynamicRow(inner(extra.isUsed), block);
      const product = multiply('ro,ri->oi', { assignments, isUsed }, { x: inner(x), dy: inner(dy) });
      return withDynamicRow(gradient, group, add(dynamicRow(gradient, group), product));
    });
  }
  // A matmul adds up the blocks of each group, in a fixed order.
  const ofExtra = einsum(
    'bg,boi->goi',
    oneHotMask(groupOfExtra, numGroups),
    multiply('bro,bri->boi', extra),
    precision,
  );
  return add(ofFirst, ofExtra);
}

export const groupedLinears: Lowerings = { GroupedLinear: groupedLinear, GroupedLinearGrad: groupedLinearGrad };

import type { GroupedLinearAttrs } from '../../../../layers/grouped-linear.ts';
import { cpuBlockRows, gpuBlocking, type TritonAttrs } from '../../../grouped-blocks.ts';
import { elementsOf } from '../../../tensor.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import { argsort, type Capture, dynamicRow, forLoop, withDynamicRow } from '../stablehlo/control.ts';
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
  scatter,
  select,
  sizeOf,
  sub,
  sum,
  transpose,
} from '../stablehlo/ops.ts';
import { convert } from '../stablehlo/types.ts';
import { column, sortByGroup } from './grouped-order.ts';
import { gradientInTriton, linearInTriton } from './grouped-triton.ts';
import { oneHotMask } from './indexing.ts';
import type { Context, Inputs, Lowerings } from './lowering.ts';

/*
 * A grouped matmul multiplies each token with the k weight matrices that the token is routed to, as in a mixture of
 * experts. This file builds it from ordinary ops, because XLA's `ragged_dot` would multiply each token with every
 * matrix. The planner may choose the faster kernels of grouped-triton.ts instead.
 *
 * An assignment is one token-matrix pair, given as an index into the input `groups`. The assignments of one matrix form
 * a group, and each group is cut into blocks (see grouped-blocks.ts). On a CPU, a loop visits only the nonempty blocks.
 * On a GPU, all blocks are multiplied at once, because a loop of dynamic length would make the GPU wait for the host in
 * every iteration.
 */

/** Blocks of token-matrix pairs. Both tensors have the shape `[blocks, rows]`, or `[rows]` for a single block. */
interface Blocks {
  assignments: Tensor;
  /** False for padding rows. For a padding row, `assignments` holds an arbitrary valid index. */
  isUsed: Tensor;
}

function blocksAt(order: Tensor, firstPositions: Tensor, groupEnds: Tensor, blockRows: number): Blocks {
  const positions = add(column(firstPositions), order.builder.iota([blockRows], 0));
  return { assignments: materialize(gather(order, [positions])), isUsed: compare(positions, '<', column(groupEnds)) };
}

/** Gathers the row of `x` for each token-matrix pair. If `x` is 2D, all `k` pairs of a token share one row. */
function rowsOf(x: Tensor, k: number, assignments: Tensor): Tensor {
  if (x.shape.length === 2) return gather(x, [div(assignments, k)]);
  return gather(reshape(x, [sizeOf(x, 0) * k, sizeOf(x, -1)]), [assignments]);
}

/** Like {@link rowsOf}, with zeros for padding. */
function usedRowsOf(x: Tensor, k: number, { assignments, isUsed }: Blocks): Tensor {
  return select(column(isUsed), rowsOf(x, k, assignments), 0);
}

type LinearInputs = Inputs<'x' | 'weights' | 'groups'>;
type GradientInputs = Inputs<'x' | 'dy' | 'groups'>;

interface Group {
  index: Tensor;
  inner: Capture;
  /** Folds over this group's blocks like `Array.reduce`, starting from `initial`. */
  forEachBlock(initial: Tensor, body: (block: Blocks, carried: Tensor, inner: Capture) => Tensor): Tensor;
}

/** Folds over the nonempty groups in order like `Array.reduce`, starting from `initial`. */
function forEachGroup(
  groups: Tensor,
  numGroups: number,
  initial: Tensor,
  body: (group: Group, carried: Tensor) => Tensor,
): Tensor {
  const { order, starts, sizes } = sortByGroup(groups, numGroups);
  const { large, small } = cpuBlockRows(sizeOf(order, 0), numGroups);
  const hasRows = min(sizes, 1);
  const usedFirst = argsort(sub(1, hasRows));
  return forLoop(sum(hasRows), initial, (at, carried, inner) => {
    const index = dynamicRow(inner(usedFirst), at);
    const start = dynamicRow(inner(starts), index);
    const size = dynamicRow(inner(sizes), index);
    // Split the group's rows into large blocks, followed by small blocks. The number of large blocks is `size / large`,
    // rounded to the nearest integer. Any remaining rows go into the small blocks.
    const largeCount = div(add(size, Math.ceil(large / 2) - 1), large);
    const inLarge = min(mul(largeCount, large), size);
    const runs = [
      { blockRows: large, count: largeCount, first: start },
      { blockRows: small, count: div(add(sub(size, inLarge), small - 1), small), first: add(start, inLarge) },
    ];
    const end = add(start, size);
    const forEachBlock: Group['forEachBlock'] = (before, ofBlock) =>
      runs.reduce(
        (soFar, { blockRows, count, first }) =>
          forLoop(count, soFar, (block, current, inBlock) => {
            const position = add(mul(block, blockRows), inBlock(first));
            return ofBlock(blocksAt(inBlock(order), position, inBlock(end), blockRows), current, inBlock);
          }),
        before,
      );
    return body({ index, inner, forEachBlock }, carried);
  });
}

/**
 * Transposes a matrix in a kernel of its own, which is vectorized. If XLA merged the transposition into a matmul, it
 * would copy one element at a time, and the matmul of a block would take up to twice as long.
 */
const transposedCopy = (matrix: Tensor) => materialize(transpose(materialize(matrix), [1, 0]));

function linearOnCpu(
  { x, weights, groups }: LinearInputs,
  { transposed, sums }: GroupedLinearAttrs,
  { precision, builder }: Context,
): Tensor {
  const [tokens, k] = groups.shape as [number, number];
  const outputs = sizeOf(weights, transposed ? 2 : 1);
  const rows = sums ? tokens : tokens * k;
  const zeros = builder.constant(0, 'f32', [rows, outputs]);
  const y = forEachGroup(groups, sizeOf(weights, 0), zeros, (group, before) => {
    const stored = dynamicRow(group.inner(weights), group.index);
    const matrix = transposed ? stored : transposedCopy(stored);
    return group.forEachBlock(before, ({ assignments, isUsed }, current, inner) => {
      const product = einsum('ri,io->ro', rowsOf(inner(x), k, assignments), inner(matrix), precision, 'f32');
      // Add each product to its output row with a scatter-add, which is deterministic on a CPU. Padding rows get an
      // out-of-bounds index, so that the scatter drops them.
      const targets = select(isUsed, sums ? div(assignments, k) : assignments, rows);
      return scatter(current, [targets], product, add);
    });
  });
  return convert(sums ? y : reshape(y, [tokens, k, outputs]), operandType(precision));
}

function gradientOnCpu({ x, dy, groups }: GradientInputs, numGroups: number, { precision, builder }: Context): Tensor {
  const k = sizeOf(groups, 1);
  const matrixShape = [sizeOf(dy, -1), sizeOf(x, -1)];
  const zeros = builder.constant(0, 'f32', [numGroups, ...matrixShape]);
  return forEachGroup(groups, numGroups, zeros, (group, before) =>
    group.forEachBlock(before, (block, gradient, inner) => {
      const dyColumns = transposedCopy(usedRowsOf(inner(dy), k, block));
      const product = einsum('or,ri->oi', dyColumns, rowsOf(inner(x), k, block.assignments), precision, 'f32');
      const index = inner(group.index);
      return withDynamicRow(gradient, index, add(dynamicRow(gradient, index), product));
    }),
  );
}

interface GpuLayout {
  first: Blocks;
  extra: Blocks;
  /**
   * For each block in `extra`, the index of its group. The shape is `[maxExtraBlocks]`. A group gets extra blocks if
   * its rows do not all fit into its block in `first`.
   */
  groupOfExtra: Tensor;
  /** For each token-matrix pair, its row in the concatenation of the blocks in `first` and `extra`. */
  slots: Tensor;
}

function layOutForGpu(groups: Tensor, numGroups: number): GpuLayout {
  const rows = elementsOf(groups.shape);
  const { blockRows, maxExtraBlocks } = gpuBlocking(rows, numGroups);
  const { order, starts, sizes } = sortByGroup(groups, numGroups);
  const ends = add(starts, sizes);

  const extraCounts = div(max(sub(sizes, 1), 0), blockRows);
  const extraEnds = scan('sum', extraCounts, 0);
  const extraStarts = sub(extraEnds, extraCounts);
  const block = groups.builder.iota([maxExtraBlocks], 0);
  const groupOfExtra = min(sum(compare(extraEnds, '<=', column(block)), [1]), numGroups - 1);
  const ofExtra = (byGroup: Tensor) => gather(byGroup, [groupOfExtra]);
  const extraPositions = add(add(ofExtra(starts), blockRows), mul(sub(block, ofExtra(extraStarts)), blockRows));

  const groupOf = reshape(groups, [rows]);
  const rank = sub(argsort(order), gather(starts, [groupOf]));
  const firstSlots = add(mul(groupOf, blockRows), rank);
  const extraSlots = add(mul(gather(extraStarts, [groupOf]), blockRows), add(rank, (numGroups - 1) * blockRows));
  return {
    first: blocksAt(order, starts, ends, blockRows),
    extra: blocksAt(order, extraPositions, ofExtra(ends), blockRows),
    groupOfExtra,
    slots: materialize(reshape(select(compare(rank, '<', blockRows), firstSlots, extraSlots), groups.shape)),
  };
}

function linearOnGpu(
  { x, weights, groups }: LinearInputs,
  { transposed, sums }: GroupedLinearAttrs,
  { precision }: Context,
): Tensor {
  const type = operandType(precision);
  const { first, extra, groupOfExtra, slots } = layOutForGpu(groups, sizeOf(weights, 0));
  const multiply = (blocks: Blocks, matrices: Tensor) => {
    // Only a gradient needs zeros as padding. With zeros here too, both share one copy of the rows.
    const rows = usedRowsOf(convert(x, type), sizeOf(groups, 1), blocks);
    const products = einsum(transposed ? 'bri,bio->bro' : 'bri,boi->bro', rows, matrices, precision);
    return reshape(products, [elementsOf(blocks.assignments.shape), sizeOf(products, 2)]);
  };
  const products = [multiply(first, weights), multiply(extra, gather(convert(weights, type), [groupOfExtra]))];
  // Restore the token order with a gather and a sum, because a scatter-add is not deterministic on GPUs.
  const y = gather(concatenate(products, 0), [slots]);
  return sums ? sum(y, [1]) : y;
}

function gradientOnGpu({ x, dy, groups }: GradientInputs, numGroups: number, { precision }: Context): Tensor {
  const k = sizeOf(groups, 1);
  const { first, extra, groupOfExtra } = layOutForGpu(groups, numGroups);
  const rowsIn = (blocks: Blocks, of: Tensor) => usedRowsOf(convert(of, operandType(precision)), k, blocks);
  const multiply = (blocks: Blocks) => einsum('bro,bri->boi', rowsIn(blocks, dy), rowsIn(blocks, x), precision);
  // Sum the extra blocks of each group with a matmul, so that the order of the additions is fixed.
  const ofExtra = einsum('bg,boi->goi', oneHotMask(groupOfExtra, numGroups), multiply(extra), precision);
  return add(multiply(first), ofExtra);
}

export const groupedLinears: Lowerings = {
  GroupedLinear: (inputs: LinearInputs, attrs: GroupedLinearAttrs & TritonAttrs, context: Context) => {
    if (attrs.usesTriton) return linearInTriton(inputs, attrs, context);
    return (context.platform === 'cpu' ? linearOnCpu : linearOnGpu)(inputs, attrs, context);
  },
  GroupedLinearGrad: (inputs: GradientInputs, attrs: { numGroups: number } & TritonAttrs, context: Context) => {
    if (attrs.usesTriton) return gradientInTriton(inputs, attrs.numGroups, context);
    return (context.platform === 'cpu' ? gradientOnCpu : gradientOnGpu)(inputs, attrs.numGroups, context);
  },
};

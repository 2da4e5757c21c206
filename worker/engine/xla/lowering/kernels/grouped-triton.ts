import type { GroupedLinearAttrs } from '../../../../layers/grouped-linear.ts';
import { maxTiles } from '../../../grouped-blocks.ts';
import { elementsOf } from '../../../tensor.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import { add, compare, div, gather, min, mul, scan, sizeOf, stack, sub, sum } from '../stablehlo/ops.ts';
import { convert } from '../stablehlo/types.ts';
import { tritonCall } from '../triton/call.ts';
import { gradientKernel, productKernel, type Rows } from '../triton/grouped-kernels.ts';
import { gradientTiles, productTiles } from '../triton/grouped-tiles.ts';
import { column, sortByGroup } from './grouped-order.ts';
import type { Context, Inputs } from './lowering.ts';

/* Lowers a grouped matmul to the kernels of grouped-kernels.ts, and computes the tables that they read. */

const bf16 = (x: Tensor) => convert(x, 'bf16');

/** If `x` is 2D, all assignments of a token share one row. */
function rowsIn(x: Tensor, groups: Tensor): Rows {
  return { features: sizeOf(x, -1), assignmentsPerRow: x.shape.length === 2 ? sizeOf(groups, 1) : 1 };
}

/** Cuts each group into tiles. The tiles that a routing does not need begin after the end of the last group. */
function tileTable(groups: Tensor, numGroups: number, tileRows: number): Tensor {
  const { starts, sizes } = sortByGroup(groups, numGroups);
  const tileCounts = div(add(sizes, tileRows - 1), tileRows);
  const tileEnds = scan('sum', tileCounts, 0);
  const tile = groups.builder.iota([maxTiles(elementsOf(groups.shape), numGroups)], 0);
  const group = min(sum(compare(tileEnds, '<=', column(tile)), [1]), numGroups - 1);
  const ofTile = (byGroup: Tensor) => gather(byGroup, [group]);
  const tileInGroup = sub(tile, ofTile(sub(tileEnds, tileCounts)));
  return stack([group, add(ofTile(starts), mul(tileInGroup, tileRows)), ofTile(add(starts, sizes))], 1);
}

export function linearInTriton(
  { x, weights, groups, addedX, addedWeights }: Inputs<'x' | 'weights' | 'groups', 'addedX' | 'addedWeights'>,
  { transposed, sums }: GroupedLinearAttrs,
  { computeCapability }: Context,
): Tensor {
  const numGroups = sizeOf(weights, 0);
  const outputs = sizeOf(weights, transposed ? 2 : 1);
  const terms = [[x, weights], ...(addedX ? [[addedX, addedWeights!]] : [])];
  const tiles = productTiles(sizeOf(x, -1), outputs, computeCapability);
  const kernel = productKernel({ terms: terms.map(([rows]) => rowsIn(rows!, groups)), outputs, transposed }, tiles);
  const table = tileTable(groups, numGroups, tiles.rows);
  const programs = sizeOf(table, 0) * Math.ceil(outputs / tiles.columns);
  const operands = [sortByGroup(groups, numGroups).order, table, ...terms.flat().map(bf16)];
  const y = tritonCall(kernel, programs, operands, { shape: [...groups.shape, outputs], type: 'bf16' });
  return sums ? sum(y, [1]) : y;
}

export function gradientInTriton(
  { x, dy, groups }: Inputs<'x' | 'dy' | 'groups'>,
  numGroups: number,
  { computeCapability }: Context,
): Tensor {
  const inputs = sizeOf(x, -1);
  const outputs = sizeOf(dy, -1);
  const tiles = gradientTiles(inputs, outputs, computeCapability);
  const kernel = gradientKernel({ x: rowsIn(x, groups), dy: rowsIn(dy, groups) }, tiles);
  const programs = numGroups * Math.ceil(outputs / tiles.rows) * Math.ceil(inputs / tiles.columns);
  const { order, starts, sizes } = sortByGroup(groups, numGroups);
  const operands = [order, stack([starts, add(starts, sizes)], 1), bf16(x), bf16(dy)];
  return tritonCall(kernel, programs, operands, { shape: [numGroups, outputs, inputs], type: 'bf16' });
}

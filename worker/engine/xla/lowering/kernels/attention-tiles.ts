import { tileTokens } from '../../../attention-choice.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import { type Capture, dynamicRow, forLoopOfAll, withDynamicRow } from '../stablehlo/control.ts';
import {
  add,
  broadcast,
  compare,
  div,
  exp,
  log,
  max,
  mul,
  pad,
  reshape,
  scan,
  select,
  sizeOf,
  sliceAxis,
  sub,
  sum,
  transpose,
} from '../stablehlo/ops.ts';
import { f32 } from '../stablehlo/types.ts';
import type { BackwardOperands } from './cudnn-attention.ts';
import type { Inputs } from './lowering.ts';

/*
 * Attention within the rows that an encoder's samples pack, for CPUs. The tokens of all samples are cut into tiles, and
 * a loop visits only the pairs of tiles that share a row. The time thus depends on the lengths of the rows, and not on
 * that of a sample. Partial results are merged by their logSumExp, as in FlashAttention (Dao et al., 2022).
 */

type Operands = Inputs<'q' | 'k' | 'v' | 'positions'>;
/** A sample of one tile. `isVisible` is [1, queries, keys]. */
export type TileOperands = Inputs<'q' | 'k' | 'v' | 'isVisible'>;

/** [B, T, …] becomes [tiles, 1, tileTokens, …]. */
function tilesOf(x: Tensor): Tensor {
  const tokens = sizeOf(x, 0) * sizeOf(x, 1);
  const tiles = Math.ceil(tokens / tileTokens);
  const features = x.shape.slice(2);
  const padded = pad(reshape(x, [tokens, ...features]), [[0, tiles * tileTokens - tokens]]);
  return reshape(padded, [tiles, 1, tileTokens, ...features]);
}

function fromTiles(tiles: Tensor, shape: readonly number[]): Tensor {
  const flat = reshape(tiles, [sizeOf(tiles, 0) * tileTokens, ...shape.slice(2)]);
  return reshape(sliceAxis(flat, 0, 0, shape[0]! * shape[1]!), shape);
}

interface Pair {
  queryTile: Tensor;
  keyTile: Tensor;
  operands: TileOperands;
}

function overPairs(
  { q, k, v, positions }: Operands,
  initial: readonly Tensor[],
  body: (pair: Pair, carried: Tensor[], inner: Capture) => Tensor[],
): Tensor[] {
  const { builder } = q;
  const [queries, keys, values, tiledPositions] = [q, k, v, positions].map(tilesOf) as [Tensor, Tensor, Tensor, Tensor];
  const tiles = sizeOf(queries, 0);
  const rowStarts = sub(reshape(builder.iota([tiles * tileTokens], 0), tiledPositions.shape), tiledPositions);
  const firstTiles = div(reshape(sliceAxis(rowStarts, 2, 0, 1), [tiles]), tileTokens);
  const count = (flags: Tensor) => sum(select(flags, flags.builder.constant(1, 'i32'), 0), [flags.shape.length - 1]);
  // A later tile shares a row with this one if its first row starts no later than in this one.
  const endTiles = count(compare(broadcast(firstTiles, [tiles, tiles], [1]), '<=', builder.iota([tiles, tiles], 0)));
  const pairEnds = scan('sum', sub(endTiles, firstTiles), 0);
  const pairs = reshape(sliceAxis(pairEnds, 0, tiles - 1, 1), []);
  return forLoopOfAll(pairs, initial, (index, carried, inner) => {
    const queryTile = count(compare(inner(pairEnds), '<=', index));
    const keyTile = add(dynamicRow(inner(sub(endTiles, pairEnds)), queryTile), index);
    const startsAlong = (tile: Tensor, axis: number) =>
      broadcast(dynamicRow(inner(rowStarts), tile), [1, tileTokens, tileTokens], [0, axis]);
    const operands = {
      q: dynamicRow(inner(queries), queryTile),
      k: dynamicRow(inner(keys), keyTile),
      v: dynamicRow(inner(values), keyTile),
      isVisible: compare(startsAlong(queryTile, 1), '==', startsAlong(keyTile, 2)),
    };
    return body({ queryTile, keyTile, operands }, carried, inner);
  });
}

const zeroTiles = (x: Tensor) => x.builder.constant(0, 'f32', tilesOf(x).shape);
/** Converts a logSumExp between [B, H, T] and [B, T, H]. */
const swapHeads = (x: Tensor) => transpose(x, [0, 2, 1]);

/** @param attend returns the output and the logSumExp of one pair of tiles */
export function tiledAttention(operands: Operands, attend: (tile: TileOperands) => Tensor[]): Tensor[] {
  const { q } = operands;
  const initial = [zeroTiles(q), q.builder.constant(-Infinity, 'f32', tilesOf(q).shape.slice(0, -1))];
  const [y, logSumExp] = overPairs(operands, initial, ({ queryTile, operands: tile }, carried) => {
    const [earlier, earlierLog] = carried.map((tiles) => dynamicRow(tiles, queryTile)) as [Tensor, Tensor];
    const [own, ownLogByHead] = attend(tile) as [Tensor, Tensor];
    const ownLog = swapHeads(ownLogByHead);
    const larger = max(earlierLog, ownLog);
    const total = add(larger, log(add(exp(sub(earlierLog, larger)), exp(sub(ownLog, larger)))));
    const weighted = (x: Tensor, ofX: Tensor) => mul(f32(x), broadcast(exp(sub(ofX, total)), x.shape, [0, 1, 2]));
    const merged = [add(weighted(earlier, earlierLog), weighted(own, ownLog)), total];
    return carried.map((tiles, at) => withDynamicRow(tiles, queryTile, merged[at]!));
  });
  return [fromTiles(y!, q.shape), swapHeads(fromTiles(logSumExp!, q.shape.slice(0, -1)))];
}

/** @param gradientsOf returns what one pair of tiles adds to the gradients of q, k and v */
export function tiledAttentionGrad(
  operands: Operands,
  backward: BackwardOperands,
  gradientsOf: (tile: TileOperands, backward: BackwardOperands) => Tensor[],
): Tensor[] {
  const sources = [operands.q, operands.k, operands.v];
  const sums = overPairs(operands, sources.map(zeroTiles), ({ queryTile, keyTile, operands: tile }, carried, inner) => {
    const ofQueries = (x: Tensor) => dynamicRow(inner(tilesOf(x)), queryTile);
    const logSumExp = swapHeads(ofQueries(swapHeads(backward.logSumExp)));
    const gradients = gradientsOf(tile, { y: ofQueries(backward.y), dy: ofQueries(backward.dy), logSumExp });
    return [queryTile, keyTile, keyTile].map((index, at) =>
      withDynamicRow(carried[at]!, index, add(dynamicRow(carried[at]!, index), f32(gradients[at]!))),
    );
  });
  return sums.map((tiles, at) => fromTiles(tiles, sources[at]!.shape));
}

import { widenBfloat16 } from '../engine/host-kernels.ts';
import type { Floats } from '../engine/tensor.ts';
import type { HostTensor, Shard, TensorSpec } from '../graph/saved-model.ts';
import { type ElementRange, rangeOf } from './shards.ts';

/*
 * A piece is a run of tensor values that one rank has read and other ranks need. A rank cannot always read only its own
 * shard: a checksum covers a whole block, and each row of a PyTorch kernel has values of every shard. One rank then
 * reads all these values and sends them on. Pieces travel down a tree, so that a rank connects to only a few others.
 */

/** The ranks from `first` up to, but excluding, `end`. */
export interface RankRange {
  first: number;
  end: number;
}

/** Elements of a flattened tensor. Element k belongs at `first` + ⌊k / `width`⌋ × `stride` + k mod `width`. */
export interface Piece {
  name: string;
  first: number;
  width: number;
  stride: number;
  /** The k of the first element in `data`. */
  offset: number;
  /** The level of the routing tree at which the piece is split next. It is 0 on the rank that read the piece. */
  depth: number;
  /** The ranks that get the piece. Together, they hold one or more whole copies of the tensor. Default: all ranks. */
  ranks?: RankRange | undefined;
  /** Values in bfloat16 are widened only when they are placed. */
  data: Floats;
}

/** Resolves once `rank` has {@link distribute}d the piece. */
export type SendPiece = (rank: number, piece: Piece & { ranks: RankRange }) => Promise<void>;

/** How a rank reaches the others. Rank r holds shard r modulo the number of a tensor's shards. */
export interface Peers {
  rank: number;
  worldSize: number;
  send: SendPiece;
}

/** Creates a piece of consecutive elements, or of `width` columns from `first` on in a matrix of `stride` columns. */
export function pieceOf(
  name: string,
  data: Floats,
  { first, width = data.length, stride = width }: { first: number; width?: number; stride?: number },
): Piece {
  return { name, first, width, stride, offset: 0, depth: 0, data };
}

function within(piece: Piece, range: ElementRange): Piece {
  const { first, width, stride, offset, data } = piece;
  const elementsBefore = (element: number) => {
    const distance = Math.max(0, element - first);
    return Math.max(offset, Math.floor(distance / stride) * width + Math.min(width, distance % stride));
  };
  const start = elementsBefore(range.first);
  const end = elementsBefore(range.end);
  return { ...piece, offset: start, data: data.subarray(start - offset, end - offset) };
}

/** Scratch for widening bfloat16, small enough to stay in the CPU cache until its rows are placed. */
const widened = new Float32Array(2 ** 15);

/** Copies a piece into `target`, which must cover it (or RangeError). Only a float32 target takes another type. */
export function placePiece(piece: Piece, target: HostTensor): void {
  const { first, width, stride, offset, data } = piece;
  const start = first - rangeOf(target).first;
  if (data.length > 0 && data instanceof Uint16Array && target.data instanceof Float32Array) {
    if (width === stride) return void widenBfloat16(data, target.data.subarray(start + offset));
    for (let at = 0; at < data.length; at += widened.length) {
      const values = widenBfloat16(data.subarray(at, at + widened.length), widened);
      placePiece({ ...piece, offset: offset + at, data: values }, target);
    }
    return;
  }
  for (let at = 0; at < data.length; ) {
    const k = offset + at;
    const run = data.subarray(at, at + width - (k % width));
    target.data.set(run, start + Math.floor(k / width) * stride + (k % width));
    at += run.length;
  }
}

/** The number of consecutive ranks that together hold one copy of `tensors`, which is their largest shard count. */
export function ranksPerCopy(tensors: readonly TensorSpec[]): number {
  return tensors.reduce((most, { shard }) => Math.max(most, shard?.count ?? 1), 1);
}

/** Which values a rank reads, and for which ranks. */
export interface ReadingShare {
  /** The rank's place among the readers for `ranks`. */
  reader: Shard;
  ranks: RankRange;
}

/**
 * Divides the ranks into groups. Each group reads all values once, and exchanges pieces only among its own ranks. The
 * ranks that hold one copy of the sharded state form a group, so with Hybrid sharding no value leaves its pod. If none
 * of those ranks can read, they join the previous group.
 * @param canRead by rank. Rank 0 must be able to read.
 * @param shards the ranks of one copy
 * @returns undefined for a rank that cannot read
 */
export function planReading(canRead: readonly boolean[], shards: number): (ReadingShare | undefined)[] {
  const readers = [...canRead.keys()].filter((rank) => canRead[rank]);
  const byCopy = [...Map.groupBy(readers, (rank) => rank - (rank % shards))];
  const shares = Array.from(canRead, (): ReadingShare | undefined => undefined);
  for (const [at, [first, ofCopy]] of byCopy.entries()) {
    const ranks = { first, end: byCopy[at + 1]?.[0] ?? canRead.length };
    for (const [index, rank] of ofCopy.entries()) shares[rank] = { reader: { index, count: ofCopy.length }, ranks };
  }
  return shares;
}

/** The values of the ranks from `first` up to, but excluding, `end` go to rank `via`. */
export interface Route {
  via: number;
  first: number;
  end: number;
  depth: number;
}

/** The branches at each level of the tree. With 2, a rank has a third fewer connections, but sends a third more. */
const fanOut = 4;

/**
 * The routes from `own` to all other ranks. The ranks are divided into four equal groups. The group that contains `own`
 * is divided again, and so on. Each other group is reached through the member with the same position as `own`, so all
 * ranks forward about equally much. With n ranks, there are at most 3⌈log₄ n⌉ routes and ⌈log₄ n⌉ hops.
 */
export function planRoutes(own: Shard): Route[] {
  const routes: Route[] = [];
  for (let depth = 0, group = { first: 0, end: own.count }; group.end - group.first > 1; depth++) {
    const { first, end } = group;
    const boundary = (part: number) => first + Math.floor((part * (end - first)) / fanOut);
    const parts = Array.from({ length: fanOut }, (_, part) => ({ first: boundary(part), end: boundary(part + 1) }));
    group = parts.find((part) => own.index < part.end)!;
    for (const part of parts) {
      if (part === group || part.first === part.end) continue;
      routes.push({ ...part, depth, via: part.first + ((own.index - group.first) % (part.end - part.first)) });
    }
  }
  return routes;
}

/**
 * Places this rank's part of a piece, and sends the rest on. Resolves once all values are in the targets of their
 * ranks. A replicated tensor is not sent, because the ranks get those from rank 0.
 * @param peers required if `target` is a shard
 * @param place may run {@link placePiece} on another thread
 */
export async function distribute(
  piece: Piece,
  target: HostTensor,
  peers: Peers | undefined,
  place: (piece: Piece, target: HostTensor) => void | Promise<void> = placePiece,
): Promise<void> {
  await place(within(piece, rangeOf(target)), target);
  if (target.shard === undefined) return;
  const { rank, worldSize, send } = peers!;
  const { ranks = { first: 0, end: worldSize } } = piece;
  const { count } = target.shard;
  const heldBy = (holder: number) => rangeOf({ ...target, shard: { index: holder % count, count } });
  const routes = planRoutes({ index: rank - ranks.first, count: ranks.end - ranks.first });
  const sending = routes.map(async ({ via, first, end, depth }) => {
    const isOneCopy = Math.floor(first / count) === Math.floor((end - 1) / count);
    const part = isOneCopy ? within(piece, { first: heldBy(first).first, end: heldBy(end - 1).end }) : piece;
    if (depth >= piece.depth && part.data.length > 0)
      await send(ranks.first + via, { ...part, ranks, depth: depth + 1 });
  });
  await Promise.all(sending);
}

import { widenBfloat16 } from '../engine/host-kernels.ts';
import type { Floats } from '../engine/tensor.ts';
import type { HostTensor, Shard, TensorSpec } from '../graph/saved-model.ts';
import { type ElementRange, rangeOf } from './shards.ts';

/*
 * A rank cannot always read just its own shard from a file. A checksum may cover a block that spans several shards, and
 * each row of a PyTorch weight matrix has values of every shard. In these cases, one rank reads the values and sends
 * them to the other ranks. Such a run of values is called a piece. Pieces are forwarded along a tree of ranks, so that
 * each rank needs few connections. Without pieces, each rank would read the whole model, which is 9 TB for 70B weights
 * on 64 ranks.
 */

/** The ranks from `first` up to, but excluding, `end`. */
export interface RankRange {
  first: number;
  end: number;
}

/**
 * A part of a flattened tensor. The piece consists of rows of `width` elements, and the rows start `stride` elements
 * apart in the tensor. So element k of the piece has the tensor index first + ⌊k / width⌋ × stride + k mod width.
 */
export interface Piece {
  name: string;
  first: number;
  width: number;
  stride: number;
  /** The position of `data[0]` within the piece that was originally read. It is 0 unless that piece has been split. */
  offset: number;
  /** The level of the routing tree where the piece is split next. It is 0 on the rank that read the piece. */
  depth: number;
  /** The ranks that get the piece. Together, they hold one or more whole copies of the tensor. Default: all ranks. */
  ranks?: RankRange | undefined;
  /** bfloat16 values are converted to float32 only when they are copied into the target tensor. */
  data: Floats;
}

/** Sends a piece to `rank`. Resolves once that rank has stored and forwarded the piece with {@link distribute}. */
export type SendPiece = (rank: number, piece: Piece & { ranks: RankRange }) => Promise<void>;

/** Lets a rank send pieces to other ranks. If a tensor has n shards, rank r holds shard r mod n. */
export interface Peers {
  rank: number;
  worldSize: number;
  send: SendPiece;
}

/**
 * Creates a piece that starts at index `first` of the flattened tensor. By default, the piece is contiguous. To cover
 * only some columns of a matrix, set `width` to the number of those columns and `stride` to the length of a full row.
 */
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

/**
 * A buffer for converting bfloat16 to float32. It is small, so that the converted values are still in the CPU cache
 * when they are copied to the target tensor.
 */
const widened = new Float32Array(2 ** 15);

/**
 * Copies a piece into `target`. If `target` is not float32, the piece must have the same dtype as `target`. Throws
 * RangeError if the piece does not fit into `target`.
 */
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

/** The number of consecutive ranks that together hold one copy of `tensors`. It equals the largest shard count. */
export function ranksPerCopy(tensors: readonly TensorSpec[]): number {
  return tensors.reduce((most, { shard }) => Math.max(most, shard?.count ?? 1), 1);
}

/** One rank's role in a group of ranks that load the weights together. */
export interface ReadingShare {
  /** This rank's index among the group's reading ranks, and the number of reading ranks. */
  reader: Shard;
  ranks: RankRange;
}

/**
 * Divides the ranks into groups for loading. The ranks of a group together hold one copy of the sharded state. Each
 * group reads all values once, and exchanges pieces only among its own ranks. With Hybrid sharding, a group is one pod,
 * so no value is sent between pods. If no rank of a group can read, the group is merged into the previous group.
 * @param canRead whether each rank can read the files. It must be true for rank 0.
 * @param shards the number of ranks that hold one copy
 * @returns each rank's role, or undefined for a rank that cannot read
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

/** Values for the ranks in [`first`, `end`) are sent to rank `via`, which forwards them. */
export interface Route {
  via: number;
  first: number;
  end: number;
  depth: number;
}

/**
 * The branching factor of the tree along which pieces are forwarded. With a factor of 2 instead of 4, each rank would
 * need a third fewer connections, but would send a third more data.
 */
const fanOut = 4;

/**
 * Returns the routes from rank `own` to all other ranks. The ranks are divided into four equal groups. The group that
 * contains `own` is divided again, and so on. The i-th rank of one group sends to the i-th rank of each other group,
 * which balances the forwarding. With n ranks, there are at most 3⌈log₄ n⌉ routes and ⌈log₄ n⌉ hops.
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
 * Copies this rank's part of a piece into `target`, and forwards the other ranks' parts. Resolves once every rank has
 * stored its part. Pieces of a replicated tensor are not forwarded, because rank 0 sends such tensors separately.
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

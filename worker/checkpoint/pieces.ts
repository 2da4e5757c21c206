import type { Floats } from '../engine/tensor.ts';
import type { HostTensor, Shard } from '../graph/saved-model.ts';
import { type ElementRange, rangeOf } from './shards.ts';

/*
 * What a rank can read from a file at once is not always part of one shard: a checksum covers a whole block, and each
 * row of a PyTorch kernel has values of every shard. One rank then reads it, and sends the others their pieces.
 * These travel down a tree, so that a rank connects to only a few others.
 */

/** Bytes of a flattened tensor. Byte k belongs at `first` + ⌊k / `width`⌋ × `stride` + k mod `width`. */
export interface Piece {
  name: string;
  first: number;
  width: number;
  stride: number;
  /** The k of the first byte in `data`. */
  offset: number;
  /** The level of the tree at which the piece is divided next. It is 0 on the rank that has read it. */
  depth: number;
  data: Uint8Array;
}

/** Resolves once `rank` has {@link distribute}d the piece. */
export type SendPiece = (rank: number, piece: Piece) => Promise<void>;

/** How a rank reaches the others. Rank r holds shard r modulo the number of a tensor's shards. */
export interface Peers {
  rank: number;
  worldSize: number;
  send: SendPiece;
}

/** Consecutive elements by default, or the `width` columns from `first` on of a matrix with `stride` columns. */
export function pieceOf(
  name: string,
  { buffer, byteOffset, byteLength, length, BYTES_PER_ELEMENT: size }: Floats,
  { first, width = length, stride = width }: { first: number; width?: number; stride?: number },
): Piece {
  const data = new Uint8Array(buffer, byteOffset, byteLength);
  return { name, first: size * first, width: size * width, stride: size * stride, offset: 0, depth: 0, data };
}

function within(piece: Piece, target: HostTensor, range: ElementRange): Piece {
  const { first, width, stride, offset, data } = piece;
  const bytesBefore = (element: number) => {
    const distance = Math.max(0, element * target.data.BYTES_PER_ELEMENT - first);
    return Math.max(offset, Math.floor(distance / stride) * width + Math.min(width, distance % stride));
  };
  const start = bytesBefore(range.first);
  const end = bytesBefore(range.end);
  return { ...piece, offset: start, data: data.subarray(start - offset, end - offset) };
}

/** Throws RangeError unless `target` holds all elements of the piece. */
export function placePiece({ first, width, stride, offset, data }: Piece, target: HostTensor): void {
  const bytes = new Uint8Array(target.data.buffer, target.data.byteOffset, target.data.byteLength);
  const start = first - rangeOf(target).first * target.data.BYTES_PER_ELEMENT;
  for (let at = 0; at < data.length; ) {
    const k = offset + at;
    const run = data.subarray(at, at + width - (k % width));
    bytes.set(run, start + Math.floor(k / width) * stride + (k % width));
    at += run.length;
  }
}

/** The values of the ranks from `first` up to, but excluding, `end` go to rank `via`. */
export interface Route {
  via: number;
  first: number;
  end: number;
  depth: number;
}

/** With 2, a rank would have a third fewer connections, and send a third more bytes. */
const fanOut = 4;

/**
 * The routes from `own` to all other ranks. The ranks are divided into four equal groups, then the group of `own` is,
 * and so on. Every other group is reached through its member at the same position, so all ranks forward about equally
 * much. With n ranks, there are at most 3⌈log₄ n⌉ routes, and a value takes at most ⌈log₄ n⌉ hops.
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
  await place(within(piece, target, rangeOf(target)), target);
  if (target.shard === undefined) return;
  const { rank, worldSize, send } = peers!;
  const { count } = target.shard;
  const heldBy = (holder: number) => rangeOf({ ...target, shard: { index: holder % count, count } });
  const sending = planRoutes({ index: rank, count: worldSize }).map(async ({ via, first, end, depth }) => {
    const isOneCopy = Math.floor(first / count) === Math.floor((end - 1) / count);
    const part = isOneCopy ? within(piece, target, { first: heldBy(first).first, end: heldBy(end - 1).end }) : piece;
    if (depth >= piece.depth && part.data.length > 0) await send(via, { ...part, depth: depth + 1 });
  });
  await Promise.all(sending);
}

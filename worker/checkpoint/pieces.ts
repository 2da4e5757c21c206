import type { Shard, StateTensor } from '../graph/saved-model.ts';
import { type ElementRange, rangeOf } from './shards.ts';

/*
 * What a rank can read from a file at once is not always part of one shard: a checksum covers a whole block, and each
 * row of a PyTorch kernel has values of every shard. One rank then reads it, and sends the others their pieces.
 */

/** Values of a flattened tensor. Value k is element `first` + ⌊k / `width`⌋ × `stride` + k mod `width`. */
export interface Piece {
  name: string;
  first: number;
  width: number;
  stride: number;
  /** The k of the first value in `data`. */
  offset: number;
  /** Float32 values. As bytes, they need no alignment, and a word of NF4 codes that reads as NaN keeps its bits. */
  data: Uint8Array;
}

/** Resolves once the piece is in the state buffer of the rank that holds shard `index` of this copy of the state. */
export type SendPiece = (index: number, piece: Piece) => Promise<void>;

/** Consecutive elements by default, or the `width` columns from `first` on of a matrix with `stride` columns. */
export function pieceOf(
  name: string,
  { buffer, byteOffset, byteLength, length }: Float32Array,
  { first, width = length, stride = width }: { first: number; width?: number; stride?: number },
): Piece {
  return { name, first, width, stride, offset: 0, data: new Uint8Array(buffer, byteOffset, byteLength) };
}

/** @param piece one with offset 0 */
function within(piece: Piece, range: ElementRange): Piece {
  const { first, width, stride, data } = piece;
  const valuesBefore = (element: number) => {
    const distance = Math.max(0, element - first);
    return Math.floor(distance / stride) * width + Math.min(width, distance % stride);
  };
  const offset = valuesBefore(range.first);
  return { ...piece, offset, data: data.subarray(4 * offset, 4 * valuesBefore(range.end)) };
}

/** Throws RangeError unless `target` holds all elements of the piece. */
export function placePiece({ first, width, stride, offset, data }: Piece, target: StateTensor): void {
  const bytes = new Uint8Array(target.data.buffer, target.data.byteOffset, target.data.byteLength);
  const start = first - rangeOf(target).first;
  for (let at = 0; at < data.length; ) {
    const k = offset + at / 4;
    const run = data.subarray(at, at + 4 * (width - (k % width)));
    bytes.set(run, 4 * (start + Math.floor(k / width) * stride + (k % width)));
    at += run.length;
  }
}

/**
 * Gives each rank of this copy of the state its part of a piece, or all of it if `target` is replicated.
 * @param own the shard of this rank
 * @param send required if there are other shards
 */
export async function distribute(
  piece: Piece,
  target: StateTensor,
  own: Shard,
  send: SendPiece | undefined,
): Promise<void> {
  const { count } = own;
  const sending = Array.from({ length: count }, async (_, index) => {
    const held = within(piece, rangeOf({ ...target, shard: target.shard && { index, count } }));
    if (index === own.index) placePiece(held, target);
    else if (held.data.length > 0) await send!(index, held);
  });
  await Promise.all(sending);
}

import type { Computation, TensorType } from './computation.ts';
import type { KernelCall } from './kernel-call.ts';

/** A loop that applies a computation to one chunk of its inputs after another. See compile/chunks. */
export const chunkedKernel = 'Chunked';

/** `count` consecutive chunks, each of which covers `size` of the loop's `length`. */
export interface ChunkRun {
  /**
   * Takes the chunk's first index as an int32 scalar, a chunk of each tensor in the input `sliced`, and the tensors in
   * the input `whole`. Returns a chunk of each output, or a term of its sum.
   */
  body: Computation;
  count: number;
  size: number;
}

/**
 * A tensor that is cut into chunks is viewed as `[outer, length, rest]`, whatever its shape, and is cut along the
 * middle axis.
 */
export type ChunkedAttrs = {
  length: number;
  /** A second run has what remains if the chunks do not divide `length`. */
  runs: readonly ChunkRun[];
  /** The size `outer` of each tensor in the input `sliced`. */
  inputs: readonly number[];
  /** The size `outer` of each output, or `sum` for an output that is the sum over all chunks. */
  outputs: readonly (number | 'sum')[];
};

export const chunkIndexType: TensorType = { shape: [], type: 'i32' };

/** Divides `length` into chunks of `size`, and a smaller chunk for what remains. */
export function chunkRunsOf(length: number, size: number): Omit<ChunkRun, 'body'>[] {
  const remainder = length % size;
  return [{ count: Math.floor(length / size), size }, ...(remainder > 0 ? [{ count: 1, size: remainder }] : [])];
}

export function chunkedAttrsOf({ kernel, attrs }: KernelCall): ChunkedAttrs | undefined {
  return kernel === chunkedKernel ? (attrs as ChunkedAttrs) : undefined;
}

/** A computation, followed by the bodies of all its loops over chunks. */
export function withBodies(computation: Computation): Computation[] {
  const runs = computation.calls.flatMap((call) => chunkedAttrsOf(call)?.runs ?? []);
  return [computation, ...runs.flatMap(({ body }) => withBodies(body))];
}

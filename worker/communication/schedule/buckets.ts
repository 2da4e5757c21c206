import type { Bucket, BucketPart } from '../types.ts';

/**
 * A trained variable. `layer` counts in the order in which the forward pass first uses the layers, `elements` counts
 * float32 numbers.
 */
export interface TrainedVariable {
  index: number;
  layer: number;
  elements: number;
}

/** In elements: parts begin at multiples of 64 bytes. */
const alignment = 16;

/**
 * Size of the first bucket. It is complete last, and the next step waits for it. Below this size a message costs more
 * than it saves.
 */
const firstBytes = 256 << 10;

/**
 * Larger gradients are divided into parts of this size, so that the sum of the first part returns before the last part
 * has left.
 */
const defaultMaxBytes = 32 << 20;

export interface BucketSizes {
  bucketBytes: number;
  /** No bucket is larger than this; a multiple of 64. */
  maxBytes?: number;
}

/**
 * An eighth of all gradients, from 4 KiB to 4 MiB. With larger buckets, the first would leave late in the backward
 * pass, and the last, which nothing hides, would take longer. With smaller ones, there would be more messages.
 */
function defaultBucketBytes(variables: readonly TrainedVariable[]): number {
  const total = variables.reduce((sum, { elements }) => sum + 4 * elements, 0);
  return Math.min(4 << 20, Math.max(4 << 10, Math.ceil(total / 8 / 64) * 64));
}

/** A variable, or a part of one. */
interface Chunk extends TrainedVariable {
  first: number;
}

/**
 * Divides gradients into buckets. Gradients of neighbouring layers share a bucket of at most `bucketBytes`. The first
 * buckets are smaller: each may hold twice as much as the one before. A gradient that alone reaches the limit has a
 * bucket of its own, and one above `maxBytes` has several. Buckets are ordered by layer and numbered in this order.
 */
export function planBuckets(
  variables: readonly TrainedVariable[],
  { bucketBytes, maxBytes = defaultMaxBytes }: BucketSizes = { bucketBytes: defaultBucketBytes(variables) },
): Bucket[] {
  const largest = Math.min(bucketBytes, maxBytes) / 4;
  let limit = Math.min(largest, firstBytes / 4);
  const grow = () => {
    limit = Math.min(2 * limit, largest);
  };
  const groups: Chunk[][] = [];
  let open: Chunk[] | undefined;
  let filled = 0;
  let openLimit = limit;
  for (const variable of variables.toSorted((a, b) => a.layer - b.layer || a.index - b.index)) {
    const size = aligned(variable.elements);
    if (variable.elements >= limit) {
      for (const chunk of chunksOf(variable, maxBytes / 4)) groups.push([chunk]);
      grow();
    } else if (open === undefined || filled + size > openLimit) {
      if (open !== undefined) grow();
      open = [{ ...variable, first: 0 }];
      filled = size;
      openLimit = limit;
      groups.push(open);
    } else {
      open.push({ ...variable, first: 0 });
      filled += size;
    }
  }
  return groups
    .map((group) => ({ layer: Math.min(...group.map((v) => v.layer)), group }))
    .sort((a, b) => a.layer - b.layer)
    .map(({ layer, group }, id) => ({ id, layer, ...pack(group) }));
}

function chunksOf(variable: TrainedVariable, maxElements: number): Chunk[] {
  return Array.from({ length: Math.max(1, Math.ceil(variable.elements / maxElements)) }, (_, part) => {
    const first = part * maxElements;
    return { ...variable, first, elements: Math.min(maxElements, variable.elements - first) };
  });
}

function pack(group: readonly Chunk[]): { elements: number; parts: BucketPart[] } {
  const parts: BucketPart[] = [];
  let end = 0;
  for (const { index, first, elements } of group) {
    const offset = aligned(end);
    parts.push({ variable: index, first, offset, length: elements });
    end = offset + elements;
  }
  return { elements: end, parts };
}

function aligned(elements: number): number {
  return Math.ceil(elements / alignment) * alignment;
}

import { alignment, type Bucket, type BucketPart } from '../types.ts';

/** A trainable variable with `elements` float32 values. Layers are numbered by first use in the forward pass. */
export interface TrainedVariable {
  index: number;
  layer: number;
  elements: number;
}

/**
 * The size of the bucket for the model's first layers. The bucket is small, because its gradients are computed last and
 * the next step waits for them. An even smaller bucket would not help, because the overhead per message dominates.
 */
const firstBytes = 256 << 10;

/** A larger gradient is split into several buckets, so that sending one part overlaps with receiving another. */
export const defaultMaxBucketBytes = 32 << 20;

export interface BucketSizes {
  bucketBytes: number;
  /** Maximum bucket size. Must be a multiple of 64. */
  maxBytes?: number;
}

/**
 * One eighth of the total gradient size, clamped to 4 KiB–4 MiB. With larger buckets, communication would start later
 * and overlap less with the backward pass. Smaller buckets would need more messages.
 */
function defaultBucketBytes(variables: readonly TrainedVariable[]): number {
  const total = variables.reduce((sum, { elements }) => sum + 4 * elements, 0);
  return Math.min(4 << 20, Math.max(4 << 10, Math.ceil(total / 8 / 64) * 64));
}

interface Chunk extends TrainedVariable {
  first: number;
}

/**
 * Assigns gradients to buckets, whose IDs follow the layer order. Adjacent layers share a bucket up to a size limit.
 * The limit starts at `firstBytes` and doubles with each bucket until it reaches `bucketBytes`. A gradient that reaches
 * the limit by itself gets its own bucket. A gradient larger than `maxBytes` is split into several buckets.
 */
export function planBuckets(
  variables: readonly TrainedVariable[],
  { bucketBytes, maxBytes = defaultMaxBucketBytes }: BucketSizes = { bucketBytes: defaultBucketBytes(variables) },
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

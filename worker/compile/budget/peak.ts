import type { Graph } from '../../graph/graph.ts';
import type { Plan } from '../../memory/plan.ts';

interface Footprint {
  plan: Pick<Plan, 'peak' | 'baseBytes'>;
  validation?: { evaluation: { extraBytes: number } } | undefined;
  device: 'cpu' | 'gpu';
}

/** Peak live bytes on this rank, across training and validation. */
export function plannedPeakBytes({ plan, validation }: Omit<Footprint, 'device'>): number {
  return Math.max(plan.peak.bytes, plan.baseBytes + (validation?.evaluation.extraBytes ?? 0));
}

const unsplitBytes = 128 * 2 ** 20;
const marginShare = 0.05;

/**
 * Adds an empirical margin for XLA's GPU allocator. The allocator may return an oversized block: up to twice the
 * requested size, with at most 128 MiB of excess. The margin is the excess of one such block, or 5 % of `plannedBytes`
 * if that is more. See docs/benchmarks.md.
 */
export function withAllocatorMargin(plannedBytes: number, device: Footprint['device']): number {
  if (device === 'cpu') return plannedBytes;
  return plannedBytes + Math.ceil(Math.max(marginShare * plannedBytes, Math.min(plannedBytes, unsplitBytes)));
}

/** Total size of the buffers that collectives use. Buffers with the same `region` share memory, and count once. */
export function communicationBytes({ residents = [], values }: Graph): number {
  const buffers = residents.flatMap((resident) => (resident.kind === 'gradients' ? [resident] : []));
  const regions = Map.groupBy(buffers, (buffer) => buffer.region ?? buffer).values();
  return regions.reduce((sum, region) => sum + Math.max(...region.map(({ value }) => values[value]!.bytes)), 0);
}

/** The predicted peak memory, which must fit the memory budget. It is exact on a CPU, and an upper bound on a GPU. */
export function peakBytes(training: Footprint): number {
  return withAllocatorMargin(plannedPeakBytes(training), training.device);
}

export function withoutAllocatorMargin(bytes: number, device: Footprint['device']): number {
  if (device === 'cpu') return bytes;
  return Math.min(bytes / (1 + marginShare), Math.max(bytes / 2, bytes - unsplitBytes));
}

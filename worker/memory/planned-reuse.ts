import type { Plan } from './plan.ts';

/**
 * Returns two byte counts for a step. `allocatedBytes` is the total that the step allocates. `plannedBytes` is the part
 * of that total that could reuse memory freed earlier in the step. The difference is the new memory that a perfect
 * allocator would need. Neither count includes kernel scratch memory or tensors that outlive the step.
 */
export function plannedReuse({ steady, baseBytes }: Plan): { allocatedBytes: number; plannedBytes: number } {
  const { liveBytes } = steady;
  const growths = liveBytes.map((bytes, at) => Math.max(0, bytes - (liveBytes[at - 1] ?? baseBytes)));
  const allocatedBytes = growths.reduce((sum, bytes) => sum + bytes, 0);
  const newBytes = liveBytes.reduce((most, bytes) => Math.max(most, bytes), baseBytes) - baseBytes;
  return { allocatedBytes, plannedBytes: allocatedBytes - newBytes };
}

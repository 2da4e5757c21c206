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

/**
 * Returns the least memory that a step of one micro-batch would need if it freed nothing before its end. Returns
 * undefined unless that is more than the plan's peak.
 */
export function bytesWithoutRecycling(plan: Plan): number | undefined {
  const { steady, baseBytes, peak } = plan;
  const beforePeak = steady.liveBytes.slice(0, peak.event);
  const freedBytes = beforePeak.reduce(
    (sum, bytes, at) => sum + Math.max(0, (beforePeak[at - 1] ?? baseBytes) - bytes),
    0,
  );
  // The end of the step holds all tensors, but the event of the peak may also need much scratch memory.
  const bytes = Math.max(baseBytes + plannedReuse(plan).allocatedBytes, peak.bytes + freedBytes);
  return bytes > peak.bytes ? bytes : undefined;
}

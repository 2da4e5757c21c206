import { z } from 'zod';

export const recovery = z
  .object({
    groupAttempt: z.int32().describe('The last attempt that created all pods.'),
    podAttempts: z
      .record(z.string(), z.int32())
      .describe('For the index of each worker that was replaced since then, the attempt that creates its pod.'),
    consecutiveFailures: z.int32().describe('Failures in the latest recovery, including the one that caused it.'),
  })
  .describe('Set if pods were replaced while the others kept running.');
export type Recovery = z.output<typeof recovery>;

interface Attempts {
  attempt?: number | undefined;
  recovery?: Recovery | undefined;
}

/** The last attempt that created all pods. This number identifies the process group, even after a pod is replaced. */
export function groupAttemptOf(status: Attempts): number {
  return status.recovery?.groupAttempt ?? status.attempt ?? 0;
}

/** The number of the attempt that created the current pod of worker `index`. The pod's name contains this number. */
export function podAttemptOf(status: Attempts, index: number): number {
  return status.recovery?.podAttempts[index] ?? groupAttemptOf(status);
}

/** Tells a pod that replaces a failed pod how to reach the running process group. Addresses are `ip:port`. */
export const replacement = z.strictObject({
  groupAttempt: z.int().min(1),
  /**
   * The addresses of the running workers that this pod must notify of the new attempt. The first replacement pod
   * notifies all of these workers. Each further replacement pod notifies only one worker. The list takes at most
   * 50 KiB, so it fits in an environment variable (128 KiB).
   */
  survivors: z.array(z.string()).min(1),
  /** The address of rank 0, if its pod kept running. */
  rank0: z.string().optional(),
  /** The job's longest pass. The survivors can rejoin only when their GPUs have finished the queued passes. */
  passSeconds: z.number().optional(),
});
export type Replacement = z.output<typeof replacement>;

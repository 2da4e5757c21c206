import { z } from 'zod';

/** `status.recovery` of a TrainingJob. */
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

/** The last attempt that created all pods, and did not just replace some. Its number identifies the process group. */
export function groupAttemptOf(status: Attempts): number {
  return status.recovery?.groupAttempt ?? status.attempt ?? 0;
}

/** The attempt in the name of the current pod of worker `index`. */
export function podAttemptOf(status: Attempts, index: number): number {
  return status.recovery?.podAttempts[index] ?? groupAttemptOf(status);
}

/** The part of a replacement's worker config that locates its group. Addresses are `ip:port`. */
export const replacement = z.strictObject({
  groupAttempt: z.int().min(1),
  /**
   * The surviving workers to announce the attempt to. One replacement pod gets all addresses, and each other
   * replacement gets one. Even the longest list takes only 50 KiB of the 128 KiB that an environment variable can hold.
   */
  survivors: z.array(z.string()).min(1),
  /** Set if rank 0 is a survivor. */
  rank0: z.string().optional(),
});
export type Replacement = z.output<typeof replacement>;

/** How long a rank waits for its peers. */
export interface Timeout {
  /** The timeout of a job with short passes. */
  timeoutMs: number;
  /** The result of {@link sharedTimeouts}. It changes while the job trains. */
  minTimeoutMs?: Int32Array | undefined;
}

/** The index of each minimum in shared memory. The addon relies on this order. */
export const minimums = {
  /** The time that the job's passes need. */
  passes: 0,
  /** The time in which a GPU may load a kernel. It cannot tell meanwhile whether it computes or waits for a peer. */
  kernelLoad: 1,
} as const;

export const sharedTimeouts = () => new Int32Array(new SharedArrayBuffer(2 * Int32Array.BYTES_PER_ELEMENT));

export function currentTimeoutMs({ timeoutMs, minTimeoutMs }: Timeout): number {
  return Math.max(timeoutMs, minTimeoutMs === undefined ? 0 : Atomics.load(minTimeoutMs, minimums.passes));
}

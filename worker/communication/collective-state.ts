/** What a rank's GPU does, as its communicator last saw it. The addon relies on these values. */
const states = { unknown: 0, outside: 1, waiting: 2 };

/** Returns shared memory for that state, so that the main thread can read it while the compute thread is blocked. */
export const sharedCollectiveState = () => new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));

/** Whether the GPU waits for other ranks in a collective. It is unknown on CPUs, and while the GPU loads a kernel. */
export function waitsInCollective(shared: Int32Array): boolean | undefined {
  const state = Atomics.load(shared, 0);
  return state === states.unknown ? undefined : state === states.waiting;
}

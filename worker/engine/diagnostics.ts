import type { Handle } from './tensor.ts';

/** GPU allocator statistics in bytes, including alignment and library workspaces. */
export interface DeviceMemory {
  inUse: number;
  /** Highest `inUse` since {@link Diagnostics.resetPeak}. */
  peak: number;
  limit: number;
  /** The largest single allocation. */
  largest: number;
  reserved: number;
}

/** A buffer's address range in device memory. */
export interface AddressRange {
  address: number;
  bytes: number;
}

/** Instrumentation for tests, benchmarks and reports. Training does not depend on it. */
export interface Diagnostics {
  /** Total size of live buffers. Tensors that share a buffer count once. */
  liveBytes(): number;
  /** Highest {@link liveBytes} since the last reset, including kernel scratch memory. */
  peakBytes(): number;
  resetPeak(): void;
  /** Undefined on the CPU. */
  deviceMemory(): DeviceMemory | undefined;
  /** Undefined if the engine does not expose addresses. */
  addressRangeOf(handle: Handle): AddressRange | undefined;
  /** Records a timing mark in stream order, like cudaEventRecord, and returns its id. */
  mark(): number;
  /** Device time between two marks in milliseconds. Blocks until both have completed. */
  between(from: number, to: number): number;
  clearMarks(): void;
}

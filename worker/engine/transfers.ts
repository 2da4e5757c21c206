import type { Handle } from './tensor.ts';

/** Identifies a device-to-host copy. 0 means already complete. */
export type Transfer = number;

/** A slice to copy: `length` elements from index `first` of `handle` to index `offset` of the destination. */
export interface PackedSlice {
  readonly handle: Handle;
  readonly first: number;
  readonly offset: number;
  readonly length: number;
}

/** Asynchronous device-to-host copies. */
export interface Transfers {
  arrived(transfer: Transfer): boolean;
  /** Blocks until the copy completes. */
  wait(transfer: Transfer): void;
  /** Page-locks host memory, like PyTorch's `tensor.pin_memory()`. Copies to unpinned memory are synchronous. */
  pin(memory: Float32Array): void;
  unpin(memory: Float32Array): void;
}

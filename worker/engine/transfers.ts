/** Identifies a device-to-host copy. 0 means already complete. */
export type Transfer = number;

/** Asynchronous device-to-host copies. */
export interface Transfers {
  arrived(transfer: Transfer): boolean;
  /** Blocks until the copy completes. */
  wait(transfer: Transfer): void;
}

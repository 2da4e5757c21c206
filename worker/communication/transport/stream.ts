/** An ordered byte stream to a peer. All methods block and may throw {@link ConnectionClosedError}. */
export interface Stream {
  write(header: Uint8Array, payload: Uint8Array): void;
  /** Returns when `header` and `payload` are full. */
  read(header: Uint8Array, payload: Uint8Array): void;
  /** Blocks until the buffers of all but the last `maxPending` written messages can be reused. */
  flush(maxPending: number): void;
}

/** The connection was closed or reset by either end. */
export class ConnectionClosedError extends Error {
  override readonly name = 'ConnectionClosedError';
}

/** An ordered byte stream to a peer. All methods block and may throw {@link ConnectionClosedError}. */
export interface Stream {
  write(header: Uint8Array, payload: Uint8Array): void;
  /** Fills `header` and `payload` completely with the next bytes of the stream. */
  read(header: Uint8Array, payload: Uint8Array): void;
  /** Blocks until at most `maxPending` writes are unfinished. The buffers of finished writes can then be reused. */
  flush(maxPending: number): void;
}

export class ConnectionClosedError extends Error {
  override readonly name = 'ConnectionClosedError';
}

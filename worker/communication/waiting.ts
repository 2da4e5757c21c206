import { peerLostError } from './all-reduce-error.ts';
import { fromRecord, type SharedState, toRecord } from './shared-state.ts';
import { ConnectionClosedError } from './transport/stream.ts';

/** Time for the main thread to determine why a connection broke. */
const rootCauseTimeoutMs = 5000;

/** Identifies a blocked thread and the peer and bucket that it waits for. */
export interface Waiting {
  state: SharedState;
  /** Thread index in `state`. */
  thread: number;
  rank: number;
  bucket: number;
}

/**
 * Runs a blocking call and publishes the wait to the main thread's watchdog. If the connection breaks, throws the root
 * cause.
 */
export function waitFor({ state, thread, rank, bucket }: Waiting, operation: () => void): void {
  state.block(thread, rank, bucket);
  try {
    operation();
  } catch (error) {
    if (!(error instanceof ConnectionClosedError)) throw error;
    throw fromRecord(state.suspect(rank, toRecord(peerLostError(rank, error.message)), rootCauseTimeoutMs));
  }
  state.unblock(thread);
}

import type { CallbackContext, MetricsReport } from '../../program/callbacks.ts';
import type { ProgramSource } from '../../program/load.ts';

export interface CallbackRequest {
  program: ProgramSource;
  /** Base directory for the program's path. */
  directory: string;
  seed: number;
  /** The parameters in this context are as the manifest gives them, and not yet parsed. */
  context: CallbackContext<Readonly<Record<string, unknown>>>;
}

export type Outcome = 'finished' | 'interrupted';

/** A message to the callback thread. The next one is sent only after the thread has answered. */
export type Call = { reports: readonly MetricsReport[] } | { outcome: Outcome };

/** Sent when the callbacks have been created, and after each call. */
export interface Returned {
  problem?: string;
}

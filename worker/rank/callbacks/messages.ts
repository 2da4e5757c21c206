import type { CallbackContext, MetricsReport } from '../../program/callbacks.ts';
import type { ProgramSource } from '../../program/load.ts';

/** The `workerData` of the callback thread. */
export interface CallbackRequest {
  program: ProgramSource;
  /** Base directory for the program's path. */
  directory: string;
  seed: number;
  /** The parameters in this context are as the manifest gives them, and not yet parsed. */
  context: CallbackContext<Readonly<Record<string, unknown>>>;
}

export type Outcome = 'finished' | 'interrupted';

/** One call at a time is sent to the thread. */
export type Call = { reports: readonly MetricsReport[] } | { outcome: Outcome };

/** Sent when the callbacks have been created, and after each call. */
export interface Returned {
  problem?: string;
}

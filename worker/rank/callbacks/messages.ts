import type { CallbackContext, MetricsReport } from '../../program/callbacks.ts';
import type { ProgramSource } from '../../program/load.ts';

export interface CallbackRequest {
  program: ProgramSource;
  /** Base directory for the program's path. */
  directory: string;
  seed: number;
  /** Holds the program's parameters as written in the job's manifest. They have not been parsed yet. */
  context: CallbackContext<Readonly<Record<string, unknown>>>;
}

export type Outcome = 'finished' | 'interrupted';

/** A message to the callback thread. The next message is sent only after the thread has answered. */
export type Call = { reports: readonly MetricsReport[] } | { outcome: Outcome };

/** The callback thread's answer. It is sent once the callbacks have been created, and after each {@link Call}. */
export interface Returned {
  problem?: string;
}

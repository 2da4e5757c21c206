import { z } from 'zod';

/**
 * Maps the reason of each warning that a worker can raise to the type of the condition that shows it. The operator sets
 * no other condition on a worker's behalf. Each reason needs an entry in docs/guides/runbook.md.
 */
export const warningConditions = {
  SocketFallback: 'NetworkDegraded',
  LowMemlockLimit: 'NetworkDegraded',
  DatasetChanged: 'ResumedWithChanges',
  SettingsChanged: 'ResumedWithChanges',
  StepsLost: 'ProgressLost',
  BestModelLost: 'ProgressLost',
  ModelReplaced: 'ProgressLost',
  RowsTruncated: 'WorkerWarning',
  AttentionFallback: 'WorkerWarning',
  LowHostMemory: 'WorkerWarning',
  ShortGracePeriod: 'WorkerWarning',
  UnseededData: 'WorkerWarning',
  PaddedIterator: 'WorkerWarning',
  CompletionsCut: 'WorkerWarning',
  TokensNotStored: 'WorkerWarning',
  ExportFailed: 'WorkerWarning',
  CallbackFailed: 'WorkerWarning',
  SettingIgnored: 'WorkerWarning',
  /** Replaces a reason that only a newer worker knows. */
  UnknownWarning: 'WorkerWarning',
} as const;

export type WarningReason = keyof typeof warningConditions;
export type WarningType = (typeof warningConditions)[WarningReason];

/** A problem that does not stop training. The message says what is wrong and what to do. */
export interface Warning {
  reason: WarningReason;
  message: string;
}

/** Warnings of the current attempt, at most one per reason. `reason` is not an enum, because of version skew. */
export const reportedWarnings = z.array(z.object({ reason: z.string(), message: z.string() }));
export type ReportedWarning = z.output<typeof reportedWarnings>[number];

export function knownReason(reason: string): WarningReason {
  return Object.hasOwn(warningConditions, reason) ? (reason as WarningReason) : 'UnknownWarning';
}

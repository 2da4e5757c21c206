import { z } from 'zod';

/**
 * Maps the reason of each worker warning to a job condition type. The operator shows the warning in that condition. A
 * warning can set only the condition types that are listed here. Each reason needs an entry in docs/guides/runbook.md.
 */
export const warningConditions = {
  SocketFallback: 'NetworkDegraded',
  LowMemlockLimit: 'NetworkDegraded',
  DatasetChanged: 'ResumedWithChanges',
  SettingsChanged: 'ResumedWithChanges',
  BestModelReset: 'ResumedWithChanges',
  StepsLost: 'ProgressLost',
  BestModelLost: 'ProgressLost',
  ModelReplaced: 'ProgressLost',
  EarlierJobUnfinished: 'WorkerWarning',
  ValidationOverlap: 'WorkerWarning',
  SplitAdjusted: 'WorkerWarning',
  DataWarning: 'WorkerWarning',
  ChatTemplateUnused: 'WorkerWarning',
  FrozenEndToken: 'WorkerWarning',
  AttentionFallback: 'WorkerWarning',
  ExpertFallback: 'WorkerWarning',
  LowHostMemory: 'WorkerWarning',
  LowDiskSpace: 'WorkerWarning',
  ShortGracePeriod: 'WorkerWarning',
  NoImprovement: 'WorkerWarning',
  LongWarmup: 'WorkerWarning',
  UnseededData: 'WorkerWarning',
  PaddedIterator: 'WorkerWarning',
  CompletionsCut: 'WorkerWarning',
  ResultsNotStored: 'WorkerWarning',
  TokensNotStored: 'WorkerWarning',
  TokensNotDeleted: 'WorkerWarning',
  CallbackFailed: 'WorkerWarning',
  MlflowFailed: 'WorkerWarning',
  SettingIgnored: 'WorkerWarning',
  /** Stands in for a reason that this operator does not know, because a newer worker sent it. */
  UnknownWarning: 'WorkerWarning',
} as const;

export type WarningReason = keyof typeof warningConditions;
export type WarningType = (typeof warningConditions)[WarningReason];

/** A problem that does not stop training. The message says what is wrong and what to do. */
export interface Warning {
  reason: WarningReason;
  message: string;
}

/** The attempt's warnings, one per reason. `reason` is not an enum, because a newer worker may send new reasons. */
export const reportedWarnings = z.array(z.object({ reason: z.string(), message: z.string() }));
export type ReportedWarning = z.output<typeof reportedWarnings>[number];

export function knownReason(reason: string): WarningReason {
  return Object.hasOwn(warningConditions, reason) ? (reason as WarningReason) : 'UnknownWarning';
}

import type { exitCodes, FailureClass } from '@hayate/crds/exit-codes.ts';
import type { StartupPlan } from '@hayate/crds/worker-report.ts';

/** The reasons that a worker reports in `status.failures`. Each needs an entry in docs/guides/runbook.md. */
export const failureReasons = [
  // The program
  'ModuleMissing',
  'ModuleFailed',
  'NotAProgram',
  'Threw',
  'Uncaught',
  'Exited',
  'BadParameters',
  'BadOptimizer',
  'BadWeights',
  'ModelFailed',
  'DataDependent',
  'NoGradient',
  'Unsupported',
  'NeedsXla',
  'KernelMissing',
  'KernelFailed',
  // Data
  'BadOption',
  'ReadFailed',
  'BadData',
  'BadBatch',
  'DataThrew',
  'ServiceUnavailable',
  // Settings and resources
  'BadConfiguration',
  'UnevenBatch',
  'MemoryBudget',
  'HeapOutOfMemory',
  'TooFewGpus',
  'PortInUse',
  'InvalidCredentials',
  // Checkpoints
  'DiskFull',
  'CredentialsRefused',
  'VolumeUnusable',
  'StorageNotShared',
  'NothingToResume',
  'NothingToTrain',
  'CheckpointBeyondEnd',
  'ExportFailed',
  'FrozenWeightsLost',
  'CheckpointFormatUnsupported',
  'ProgramChanged',
  'ModelChanged',
  'OptimizerChanged',
  'BaseModelChanged',
  'TokenizerChanged',
  'LabelsChanged',
  'SamplesChanged',
  // The network and other ranks
  'TransportMissing',
  'RdmaUnavailable',
  'MemlockTooLow',
  'NcclPluginMissing',
  'LinkDown',
  'CorruptFrame',
  'StateCorrupt',
  'PeerReplaced',
  'PeerTerminated',
  // The worker itself
  'Crashed',
  'StartError',
  'Unexpected',
  'Finished',
] as const;

/** If nothing more specific is known, the reason repeats the class. */
export type FailureReason = (typeof failureReasons)[number] | Capitalize<FailureClass>;

/** Converts an error's code, such as `badBatch`, to its reason. */
export function reasonOf(code: Uncapitalize<FailureReason>): FailureReason {
  return `${code.charAt(0).toUpperCase()}${code.slice(1)}` as FailureReason;
}

export interface Termination {
  class: FailureClass;
  reason: FailureReason;
  message: string;
  step?: number | undefined;
  blamedRank?: number | undefined;
  /** If this worker lost a peer: the failure class that the peer reported, if any. */
  rootClass?: FailureClass | undefined;
  startupPlan?: StartupPlan | undefined;
}

export interface ComputeFailure extends Termination {
  kind: 'failed';
  class: keyof typeof exitCodes;
}

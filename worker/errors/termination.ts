import type { exitCodes, FailureClass } from '@hayate/crds/exit-codes.ts';
import type { StartupPlan } from '@hayate/crds/worker-report.ts';
import type { SpecificReason } from './reasons.ts';

/** If nothing more specific is known, the reason repeats the class. */
export type FailureReason = SpecificReason | Capitalize<FailureClass>;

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

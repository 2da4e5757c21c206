import type { exitCodes, FailureClass } from '@hayate/crds/exit-codes.ts';
import type { StartupPlan } from '@hayate/crds/worker-config.ts';

export interface Termination {
  class: FailureClass;
  reason: string;
  message: string;
  step?: number | undefined;
  blamedRank?: number | undefined;
  /** If this worker lost a peer: the failure class that the peer reported, if any. */
  rootClass?: FailureClass | undefined;
  startupPlan?: StartupPlan | undefined;
  /** If a data source does not answer: the URL of the failed request, which the operator then probes. */
  unavailableUrl?: string | undefined;
}

export interface ComputeFailure extends Termination {
  kind: 'failed';
  class: keyof typeof exitCodes;
}

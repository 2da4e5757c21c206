import type { exitCodes, FailureClass } from '@hayate/crds/exit-codes.ts';

/** How a worker ends: the class of its exit code, a reason for machines and a sentence for people. */
export interface Termination {
  class: FailureClass;
  reason: string;
  message: string;
  step?: number | undefined;
  blamedRank?: number | undefined;
}

/** Why the compute thread gave up. */
export interface ComputeFailure extends Termination {
  kind: 'failed';
  class: keyof typeof exitCodes;
}

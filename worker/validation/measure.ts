import type { ValidationDecision } from '../membership/generated/control.ts';

/** What all ranks do after a measurement. */
export type Verdict = Pick<ValidationDecision, 'isBest' | 'stopReason'>;

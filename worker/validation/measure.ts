import type { Judged } from '../membership/generated/control.ts';

/** What all ranks do after a measurement. */
export type Verdict = Pick<Judged, 'isBest' | 'ending'>;

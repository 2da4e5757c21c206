import type { Collective } from '../types.ts';
import * as gatherSum from './gather-sum.ts';
import * as recursiveDoubling from './recursive-doubling.ts';
import * as splitSum from './split-sum.ts';
import type { Shape, Step } from './step.ts';

/**
 * The steps of one rank in a collective. A rank receives messages from another in the order in which they were sent, so
 * the ranks need not agree on anything else. Recursive doubling throws a RangeError unless `worldSize` is a power of
 * two.
 */
export function programOf(collective: Collective, shape: Shape): readonly Step[] {
  return programs[collective](shape);
}

const programs: Readonly<Record<Collective, (shape: Shape) => Step[]>> = {
  'gather-sum': gatherSum.program,
  'recursive-doubling': recursiveDoubling.program,
  'split-sum': splitSum.program,
};

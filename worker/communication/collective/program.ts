import type { Collective } from '../types.ts';
import * as oneShot from './one-shot.ts';
import * as recursiveDoubling from './recursive-doubling.ts';
import type { Shape, Step } from './step.ts';
import * as twoShot from './two-shot.ts';

/**
 * The steps of one rank in a collective. A rank receives messages from another in the order in which they were sent, so
 * the ranks need not agree on anything else. Recursive doubling throws a RangeError unless `worldSize` is a power of
 * two.
 */
export function programOf(collective: Collective, shape: Shape): readonly Step[] {
  return programs[collective](shape);
}

const programs: Readonly<Record<Collective, (shape: Shape) => Step[]>> = {
  'one-shot': oneShot.program,
  'recursive-doubling': recursiveDoubling.program,
  'two-shot': twoShot.program,
};

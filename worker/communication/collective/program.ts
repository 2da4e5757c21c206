import type { Collective } from '../types.ts';
import * as oneShot from './one-shot.ts';
import * as recursiveDoubling from './recursive-doubling.ts';
import * as sharded from './sharded.ts';
import type { CollectiveShape, Step } from './step.ts';
import * as twoShot from './two-shot.ts';

/**
 * Returns the steps that one rank runs in a collective. The steps assume only that messages between two ranks arrive in
 * order. For recursive doubling, throws RangeError unless `worldSize` is a power of two.
 */
export function programOf(collective: Collective, shape: CollectiveShape): readonly Step[] {
  if (collective === 'nccl') throw new RangeError('NCCL runs its own algorithms');
  return shape.sharded ? sharded.program(shape, shape.sharded) : programs[collective](shape);
}

const programs: Readonly<Record<Exclude<Collective, 'nccl'>, (shape: CollectiveShape) => Step[]>> = {
  'one-shot': oneShot.program,
  'recursive-doubling': recursiveDoubling.program,
  'two-shot': twoShot.program,
};

import { createRequire } from 'node:module';
import type * as tools from '../engine/data-tf.ts';
import { withoutSeed } from '../engine/seeded-random.ts';

const require = createRequire(import.meta.url);

/** Adds `tf` to the argument of a program's `data` function. `tf` is loaded lazily, since `data` rarely needs it. */
export function withTf<C extends object>(context: C): C & { readonly tf: tools.DataTf } {
  return Object.defineProperty({ ...context } as C & { tf: tools.DataTf }, 'tf', {
    enumerable: true,
    get: () => withoutSeed(() => require('../engine/data-tf.ts') as typeof tools).dataTf,
  });
}

import { createRequire } from 'node:module';
import type * as tools from '../engine/data-tf.ts';
import { withoutSeed } from './seeded-random.ts';

const require = createRequire(import.meta.url);

/** Adds `tf` to the context of a program's `data`. It is loaded lazily, because most programs do not use it there. */
export function withTf<C extends object>(context: C): C & { readonly tf: tools.DataTf } {
  return Object.defineProperty({ ...context } as C & { tf: tools.DataTf }, 'tf', {
    enumerable: true,
    get: () => withoutSeed(() => require('../engine/data-tf.ts') as typeof tools).dataTf,
  });
}

import { type } from './attributes.ts';
import type { Ops, Tensor } from './ops.ts';

/** TensorFlow's DT_UINT8. Graphs have no such dtype. */
const uint8 = 4;

/** Casts to float32 with TensorFlow's multithreaded kernel. */
export function uploadUint8(ops: Ops, data: Uint8Array, shape: readonly number[]): Tensor {
  return ops.kernel(() => {
    // Counted as bool, which also has one byte per element.
    const bytes = ops.custom('upload', { shape, dtype: 'bool' }, (addon, context) =>
      addon.create(context, uint8, shape, data),
    );
    return ops.one('Cast', [bytes], { shape, dtype: 'float32' }, { SrcT: ['t', uint8], DstT: type('float32') }, [
      bytes,
    ]);
  });
}

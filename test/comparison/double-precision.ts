import { tf } from '../../worker/engine/tf.ts';

/**
 * Runs `body` with the TensorFlow.js CPU backend in float64, by replacing the global Float32Array that its kernels
 * allocate. This makes finite differences accurate to many digits.
 */
export function inDoublePrecision<T>(body: () => T): T {
  const { platform } = tf.env();
  const single = globalThis.Float32Array;
  globalThis.Float32Array = Float64Array as never;
  platform.isTypedArray = (value): value is Float32Array => ArrayBuffer.isView(value);
  try {
    return body();
  } finally {
    globalThis.Float32Array = single;
    Reflect.deleteProperty(platform, 'isTypedArray'); // restores the prototype's method
  }
}

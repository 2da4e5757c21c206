/**
 * Replaces properties of `target` until the result is disposed, as in `using _ = override(Math, { random })`. Graph
 * tracing uses this to patch TensorFlow.js, which has few hooks of its own.
 */
export function override<T extends object>(target: T, replacements: Partial<T>): Disposable {
  const originals = Object.fromEntries(Object.keys(replacements).map((key) => [key, Reflect.get(target, key)]));
  Object.assign(target, replacements);
  return { [Symbol.dispose]: () => void Object.assign(target, originals) };
}

import { type Computation, type TensorType, tensorBytes } from '../../engine/computation.ts';
import { isFusible } from './kernel-kinds.ts';

/**
 * Estimates the bytes that a segment allocates, without compiling it: its results and the peak of its temporaries.
 * Assumes that XLA keeps the order of the calls and stores a fusible kernel's output only for an unfusible consumer.
 */
export function estimateSegmentBytes({ values, calls, results, updates, parameters }: Computation): number {
  const bytesOf = (id: number) => tensorBytes(values[id] as TensorType);
  const external = new Set([...parameters, ...results, ...updates.map(({ value }) => value)]);
  /** The index of the last call that needs each temporary. */
  const lastUse = new Map<number, number>();
  const stored = new Set<number>();
  for (const [at, call] of [...calls.entries()].reverse()) {
    const isView = call.kernel === 'Reshape';
    const isFused = isFusible(call) || /^(ApplyOptimizer|SoftmaxCrossEntropyGrad)$/.test(call.kernel);
    const output = call.outputs[0] as number;
    const needsStoredInputs = isView ? stored.delete(output) : !isFused && !/^(Sum|Mean)$/.test(call.kernel);
    if (!isFused) for (const id of call.outputs) stored.add(id);
    for (const id of Object.values(call.inputs).flat()) {
      lastUse.set(id, Math.max(lastUse.get(id) ?? at, stored.has(output) ? at : (lastUse.get(output) ?? at)));
      if (needsStoredInputs) stored.add(id);
    }
  }
  const freed: number[] = [];
  let [live, peak] = [0, 0];
  calls.forEach(({ outputs }, at) => {
    for (const id of outputs.filter((each) => stored.has(each) && !external.has(each))) {
      const last = lastUse.get(id) ?? at;
      live += bytesOf(id);
      freed[last] = (freed[last] ?? 0) + bytesOf(id);
    }
    peak = Math.max(peak, live);
    live -= freed[at] ?? 0;
  });
  return results.reduce((sum, id) => sum + bytesOf(id), peak);
}

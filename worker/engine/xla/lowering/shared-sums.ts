import type { Computation } from '../../computation.ts';
import { elementsOf } from '../../tensor.ts';

/** Recomputing a smaller sum costs less than starting one more kernel. */
const minElements = 2 ** 14;

/**
 * Finds the sums of two large tensors that several calls read, such as a residual stream and its gradient. On a CPU
 * they must be materialized. XLA considers additions free, and copies them into each reader. Each layer would then
 * compute the stream again from the first layer on, with all normalizations and dropout masks.
 */
export function sharedSums({ calls, values }: Computation): Set<number> {
  const elements = (id: number) => elementsOf(values[id]!.shape);
  /** The sum that each value is, apart from its shape. */
  const sumOf = new Map<number, number>();
  const readSums = new Set<number>();
  const shared = new Set<number>();
  for (const { kernel, inputs, outputs } of calls) {
    const operands = Object.values(inputs).flat();
    const sums = new Set(operands.flatMap((id) => sumOf.get(id) ?? []));
    const output = outputs[0]!;
    if (kernel === 'Reshape') {
      for (const sum of sums) sumOf.set(output, sum);
      continue;
    }
    for (const sum of sums) (readSums.has(sum) ? shared : readSums).add(sum);
    if (kernel !== 'Add' && kernel !== 'AddN') continue;
    if (elements(output) >= minElements && operands.every((id) => elements(id) === elements(output)))
      sumOf.set(output, output);
  }
  return shared;
}

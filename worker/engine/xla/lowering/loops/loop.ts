import type { Computation } from '../../../computation.ts';
import type { Builder, Tensor } from '../stablehlo/builder.ts';
import { dynamicRow, forLoopOfAll, withDynamicRow } from '../stablehlo/control.ts';
import { add, mul, sub } from '../stablehlo/ops.ts';

/** A loop over time steps. Only `rollLoops` makes such calls. */
export const loopKernel = 'Loop';

export interface LoopInputs {
  states: Tensor[];
  stacks: Tensor[];
  invariants: Tensor[];
}

export interface LoopAttrs {
  /** Takes the states, one row of each stack, and the invariants. Returns the next states, and then the outputs. */
  body: Computation;
  count: number;
  /** Iteration i reads row `first` + i × `stride` of each stack. */
  reads: readonly { first: number; stride: number }[];
  /** For each output, whether the loop returns its values of all iterations, or only the last value. */
  stacksOutput: readonly boolean[];
  /** Whether the first iteration writes the last row of a stacked output. */
  isReversed: boolean;
}

/** Lowers a loop to StableHLO's `while`. `lowerBody` must return tensors of the types that the body declares. */
export function lowerLoop(
  { states, stacks, invariants }: LoopInputs,
  { body, count, reads, stacksOutput, isReversed }: LoopAttrs,
  builder: Builder,
  lowerBody: (parameters: Tensor[], builder: Builder) => Tensor[],
): Tensor[] {
  const emptyOutputs = stacksOutput.map((isStacked, at) => {
    const { shape, type } = body.values[body.results[states.length + at]!]!;
    return builder.constant(0, type, isStacked ? [count, ...shape] : shape);
  });
  const finals = forLoopOfAll(builder.constant(count, 'i32'), [...states, ...emptyOutputs], (index, carried, inner) => {
    const rows = reads.map(({ first, stride }, at) => dynamicRow(inner(stacks[at]!), add(mul(index, stride), first)));
    const results = lowerBody([...carried.slice(0, states.length), ...rows, ...invariants.map(inner)], index.builder);
    const written = isReversed ? sub(count - 1, index) : index;
    return results.map((result, at) =>
      stacksOutput[at - states.length] ? withDynamicRow(carried[at]!, written, result) : result,
    );
  });
  return finals.slice(states.length);
}

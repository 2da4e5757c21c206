import type { KernelCall } from '../../../kernel-call.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import { materialize, reshape } from '../stablehlo/ops.ts';

/** A weight used this many times is assumed to be in a loop. Two uses could also be a Siamese network. */
const minIterations = 3;

/**
 * Inserts barriers (fences) that keep XLA from fusing across the iterations of an unrolled loop. Without fences, XLA
 * recomputes an LSTM's cell state from all earlier time steps, with a larger kernel for each step. With fences, all
 * time steps share a few kernels.
 *
 * An iteration begins at each matmul or convolution that reuses a weight. Values that depend on this operation's result
 * are materialized before a later iteration reads them.
 */
export class LoopFences {
  readonly #tensorOf: (id: number) => Tensor;
  readonly #weightUses = new Map<string, number>();
  /** Maps each value computed in a loop to its iteration and to `root`, the value before any reshapes. */
  readonly #carried = new Map<number, { iteration: number; root: number }>();
  #iteration = 0;

  constructor(tensorOf: (id: number) => Tensor) {
    this.#tensorOf = tensorOf;
  }

  /** The number of iterations so far, summed over all loops. */
  get iterations(): number {
    return this.#iteration;
  }

  /** Call this for each kernel call, before reading the call's inputs. */
  enter(call: KernelCall): void {
    // A chunked loss reuses one weight for every chunk, but must not count as a loop. Barriers separate its chunks, so
    // reset the use counts at each barrier.
    if (call.kernel === 'Barrier') this.#weightUses.clear();
    const begins = this.#countWeightUse(call) >= minIterations;
    if (begins) this.#iteration += 1;
    const operands = Object.values(call.inputs)
      .flat()
      .map((id) => this.#carried.get(id));
    const source = operands.find((operand) => operand?.iteration === this.#iteration);
    // Do not fence the outputs of an Unpack. They are the inputs of a following loop, and a fence would copy them.
    if ((!begins && source === undefined) || call.kernel === 'Unpack') return;
    const view = call.kernel === 'Reshape' ? source : undefined;
    for (const id of call.outputs) this.#carried.set(id, view ?? { iteration: this.#iteration, root: id });
  }

  read(id: number): Tensor {
    const tensor = this.#tensorOf(id);
    const carried = this.#carried.get(id);
    if (carried === undefined || carried.iteration === this.#iteration) return tensor;
    return reshape(materialize(this.#tensorOf(carried.root)), tensor.shape);
  }

  #countWeightUse({ kernel, inputs, attrs }: KernelCall): number {
    const weight = kernel.endsWith('MatMul') && !attrs['transposeA'] ? inputs['b'] : inputs['filter'];
    if (typeof weight !== 'number') return 0;
    // Identify the weight by its StableHLO name. That name stays the same even if each iteration reshapes the weight.
    const key = `${kernel} ${String(attrs['transposeB'])} ${this.#tensorOf(weight).name}`;
    const uses = (this.#weightUses.get(key) ?? 0) + 1;
    this.#weightUses.set(key, uses);
    return uses;
  }
}

import type { KernelCall } from '../../kernel-call.ts';
import type { Tensor } from './stablehlo/builder.ts';
import { materialize, reshape } from './stablehlo/ops.ts';

/** A weight that is used at least this often indicates a loop. Two uses are more likely a Siamese network. */
const minIterations = 3;

/**
 * Keeps XLA from fusing across the iterations of an unrolled loop. It would recompute an LSTM's cell state from all
 * earlier time steps, in a different and ever larger kernel for each. With fences, all steps share a few kernels.
 *
 * An iteration begins at each matmul or convolution that reuses a weight. What it computes from that product is
 * materialized for later iterations.
 */
export class LoopFences {
  readonly #tensorOf: (id: number) => Tensor;
  readonly #weightUses = new Map<string, number>();
  /** For each value computed in a loop: its iteration, and the value whose buffer it views. */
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
    // Restart the count at a barrier. The chunks of a loss share a weight too, but already have their own barriers.
    if (call.kernel === 'Barrier') this.#weightUses.clear();
    const begins = this.#countWeightUse(call) >= minIterations;
    if (begins) this.#iteration += 1;
    const operands = Object.values(call.inputs)
      .flat()
      .map((id) => this.#carried.get(id));
    const source = operands.find((operand) => operand?.iteration === this.#iteration);
    // The slices of an Unpack are the inputs of the next loop, and are read in place.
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
    // Equal ops have one name, so this also finds a weight that each iteration reshapes or splits again.
    const key = `${kernel} ${String(attrs['transposeB'])} ${this.#tensorOf(weight).name}`;
    const uses = (this.#weightUses.get(key) ?? 0) + 1;
    this.#weightUses.set(key, uses);
    return uses;
  }
}

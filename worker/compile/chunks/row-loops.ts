import type { Computation } from '../../engine/computation.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { inputsOf } from '../../graph/graph.ts';
import { isContraction, isFusible } from '../../graph/kernel-kinds.ts';
import { mapOperands, type RowRule, rowRuleOf } from './row-rules.ts';

export type Call = Computation['calls'][number];

/** Calls that run together: either in one loop over the chunks of rows, or each on whole tensors. */
export interface Phase {
  calls: readonly Call[];
  isLoop: boolean;
}

/**
 * Decides which calls of a computation share a loop over chunks of rows. A call that needs all rows at once, such as
 * attention, ends a loop, and the calls that depend on it begin the next one. The backward pass of a transformer layer
 * thus has three loops: before the attention, between the attention and its gradient, and after that gradient.
 */
export class RowLoops {
  /** In the order of execution. */
  readonly phases: readonly Phase[];
  readonly #rules = new Map<Call, RowRule>();
  readonly #producers = new Map<number, Call>();
  readonly #roots = new Map<number, number>();
  /** For each value that is cheap to compute again, the large values that it is computed from. There is at most one. */
  readonly #cheap = new Map<number, readonly number[]>();

  constructor({ calls, values }: Computation, rows: number) {
    const shapeOf = (id: number) => values[id]!.shape;
    const views: Call[] = [];
    const others: Call[] = [];
    for (const call of calls) {
      const x = call.inputs['x'] as number;
      const isView = call.kernel === 'Reshape' && values[x]!.type === values[call.outputs[0]!]!.type;
      (isView ? views : others).push(call);
      if (isView) this.#roots.set(call.outputs[0]!, this.rootOf(x));
      else for (const id of call.outputs) this.#producers.set(id, call);
      const rule = !isView && isOfModel(call) ? rowRuleOf(call, shapeOf, rows) : undefined;
      if (rule === undefined) continue;
      this.#rules.set(call, rule);
      if (isFusible(call)) this.#noteIfCheap(call, (id) => elementsOf(shapeOf(id)));
    }
    const positions = this.#positionsOf(others);
    // XLA fuses the calls of a phase without a matmul, so a loop would save nothing there.
    const loops = new Set(
      others.flatMap((call) => (this.#rules.has(call) && isContraction(call) ? positions.get(call) : [])),
    );
    for (const view of views) {
      const position = positions.get(this.producerOf(view.outputs[0]!)!) ?? 0;
      positions.set(view, loops.has(position) ? position + 1 : position);
    }
    const byPosition = [...Map.groupBy(calls, (call) => positions.get(call)!)].sort(([a], [b]) => a - b);
    this.phases = byPosition.map(([position, members]) => ({ calls: members, isLoop: loops.has(position) }));
  }

  /** The value that owns the memory of `id`, looking through reshapes. */
  rootOf(id: number): number {
    return this.#roots.get(id) ?? id;
  }

  producerOf(id: number): Call | undefined {
    return this.#producers.get(this.rootOf(id));
  }

  ruleOf(call: Call): RowRule | undefined {
    return this.#rules.get(call);
  }

  /**
   * Whether a later loop computes a value again, instead of reading all its rows from memory. That holds for a dropout
   * mask, and for the output of a normalization.
   */
  isRepeated(id: number): boolean {
    return this.#cheap.has(this.rootOf(id));
  }

  #noteIfCheap(call: Call, sizeOf: (id: number) => number): void {
    const output = call.outputs[0]!;
    const sources = new Set(inputsOf(call).flatMap((id) => this.#cheap.get(this.rootOf(id)) ?? this.rootOf(id)));
    const large = [...sources].filter((id) => 2 * sizeOf(id) > sizeOf(output));
    if (large.length <= 1) this.#cheap.set(output, large);
  }

  /** Calls on whole tensors get even positions, and calls that can run in chunks get odd ones. */
  #positionsOf(calls: readonly Call[]): Map<Call, number> {
    const positions = new Map<Call, number>();
    const edges = new Map(calls.map((call) => [call, this.#dependenciesOf(call)]));
    for (const [call, dependencies] of edges) {
      const earliest = Math.max(0, ...dependencies.map(({ producer, gap }) => positions.get(producer)! + gap));
      positions.set(call, roundUp(earliest, this.#rules.has(call)));
    }
    // A call that needs only the computation's inputs waits for its first reader. Otherwise the wide gradient of an MLP
    // would be computed in the first loop, and all its rows would be kept until the second.
    const latest = new Map<Call, number>();
    for (const call of calls.toReversed()) {
      const deadline = latest.get(call);
      if (deadline !== undefined && positions.get(call)! <= 1)
        positions.set(call, roundUp(deadline - 1, this.#rules.has(call)));
      for (const { producer, gap } of edges.get(call)!)
        latest.set(producer, Math.min(latest.get(producer) ?? Infinity, positions.get(call)! - gap));
    }
    return positions;
  }

  /** `gap` is 1 if the call must wait for the last chunk of the producer, and 0 otherwise. */
  #dependenciesOf(call: Call): { producer: Call; gap: number }[] {
    const rule = this.#rules.get(call);
    const dependencies: { producer: Call; gap: number }[] = [];
    mapOperands(call, rule ?? { whole: Object.keys(call.inputs), sums: false }, (id, isWhole) => {
      const producer = this.producerOf(id);
      const ofProducer = producer && this.#rules.get(producer);
      const waits = ofProducer !== undefined && (isWhole || ofProducer.sums);
      if (producer !== undefined) dependencies.push({ producer, gap: Number(waits) });
      return id;
    });
    return dependencies;
  }
}

/** Calls without an origin move or update weights, whose first axis may happen to be as long as the rows. */
function isOfModel({ kernel, origin }: Call): boolean {
  return origin !== undefined || kernel === 'RandomUniform' || kernel === 'Materialize';
}

/** The first position from `position` on that is odd, or that is even. */
function roundUp(position: number, isOdd: boolean): number {
  return position + (Math.abs(position % 2) === Number(isOdd) ? 0 : 1);
}

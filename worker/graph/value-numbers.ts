import { mapInputs } from '../engine/kernel-call.ts';
import type { Tensor } from '../engine/tf.ts';
import type { ValueId } from './graph.ts';
import type { Recording } from './recording.ts';

/** A recording stores equal constants once if they are large. Smaller ones are compared by their bytes. */
const maxComparedElements = 256;

/**
 * Value numbering: two values of a recording get the same number if the same ops compute them from the same inputs.
 * That shows whether two runs of some code have computed the same function, without computing any number.
 */
export class ValueNumbers {
  readonly #recording: Recording;
  readonly #numbersByKey = new Map<string, number>();
  readonly #numbers = new Map<ValueId, number>();
  #nodesDone = 0;
  #constantsDone = 0;

  constructor(recording: Recording) {
    this.#recording = recording;
  }

  /**
   * Declares that one run of the code has drawn the random inputs from index `first` up to `end`. The n-th random input
   * of a run equals that of other runs of the same `kind`. Call it before {@link of} is asked about later values.
   */
  alignDraws(kind: string, first: number, end = this.#recording.randomInputs.length): void {
    this.#recording.randomInputs.slice(first, end).forEach(({ value }, at) => {
      this.#numbers.set(value, this.#intern(`${kind} draw ${at} ${this.#recording.values[value]?.shape.join()}`));
    });
  }

  /** Returns a text that is equal for two lists of values if they are computed in the same way. */
  of(values: readonly (Tensor | ValueId)[]): string {
    const { constants, nodes, values: all } = this.#recording;
    const ids = values.map((value) => (typeof value === 'number' ? value : this.#recording.valueOf(value)));
    for (const { value, data } of constants.slice(this.#constantsDone)) {
      if (data.length > maxComparedElements) continue;
      this.#numbers.set(value, this.#intern(`${all[value]?.dtype} ${all[value]?.shape.join()} ${data.join()}`));
    }
    this.#constantsDone = constants.length;
    for (const node of nodes.slice(this.#nodesDone)) {
      const call = JSON.stringify([node.kernel, node.attrs, mapInputs(node, (id) => this.#numberOf(id))]);
      node.outputs.forEach((id, at) => this.#numbers.set(id, this.#intern(`${at} ${call}`)));
    }
    this.#nodesDone = nodes.length;
    return ids.map((id) => this.#numberOf(id)).join();
  }

  #numberOf(id: ValueId): number {
    return this.#numbers.get(id) ?? this.#intern(`value ${id}`);
  }

  #intern(key: string): number {
    const number = this.#numbersByKey.get(key) ?? this.#numbersByKey.size;
    this.#numbersByKey.set(key, number);
    return number;
  }
}

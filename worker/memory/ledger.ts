import type { Engine } from '../engine/engine.ts';
import type { Handle } from '../engine/tensor.ts';
import type { Node, ValueId } from '../graph/graph.ts';
import type { Event } from './event.ts';

export interface Deviation {
  event: Event;
  predictedBytes: number;
  measuredBytes: number;
}

/** Maps a graph's values to the engine's tensor handles, and checks the engine's memory use against the memory plan. */
export class Ledger {
  readonly #engine: Engine;
  readonly #handles: (Handle | undefined)[] = [];
  /** The first mismatch between planned and measured live bytes. Undefined if all predictions have been exact. */
  deviation: Deviation | undefined;

  constructor(engine: Engine) {
    this.#engine = engine;
  }

  hold(value: ValueId, handle: Handle): void {
    this.#handles[value] = handle;
  }

  holdAll(values: readonly ValueId[], handles: readonly Handle[]): void {
    values.forEach((value, index) => this.hold(value, handles[index] as Handle));
  }

  handleOf(value: ValueId): Handle {
    const handle = this.#handles[value];
    if (handle === undefined) throw new Error(`value ${value} is not live: the memory plan is wrong`);
    return handle;
  }

  inputsOf(node: Node): Record<string, Handle | readonly Handle[]> {
    const inputs: Record<string, Handle | readonly Handle[]> = {};
    for (const name of Object.keys(node.inputs)) {
      const ids = node.inputs[name] as ValueId | readonly ValueId[];
      inputs[name] = typeof ids === 'number' ? this.handleOf(ids) : ids.map((id) => this.handleOf(id));
    }
    return inputs;
  }

  release(value: ValueId): void {
    this.#engine.free(this.handleOf(value));
    this.#handles[value] = undefined;
  }

  compare(event: Event, predictedBytes: number): void {
    const measuredBytes = this.#engine.liveBytes();
    if (measuredBytes !== predictedBytes) this.deviation ??= { event, predictedBytes, measuredBytes };
  }
}

import { type Graph, rootOf, type ValueId } from '../graph/graph.ts';

export class RefCounts {
  readonly #graph: Graph;
  readonly #handles = new Map<ValueId, number>();

  constructor(graph: Graph) {
    this.#graph = graph;
  }

  /** Counts a reference to the buffer of `value`. If it is the first reference, returns the buffer's owner. */
  retain(value: ValueId): ValueId | undefined {
    const root = rootOf(this.#graph, value);
    const before = this.#handles.get(root) ?? 0;
    this.#handles.set(root, before + 1);
    return before === 0 ? root : undefined;
  }

  /** Drops a reference to the buffer of `value`. If it was the last reference, returns the buffer's owner. */
  release(value: ValueId): ValueId | undefined {
    const root = rootOf(this.#graph, value);
    const left = (this.#handles.get(root) ?? 0) - 1;
    this.#handles.set(root, left);
    return left === 0 ? root : undefined;
  }
}

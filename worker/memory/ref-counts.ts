import { type Graph, rootOf, type ValueId } from '../graph/graph.ts';

/** Reference counts of buffers. A buffer is live while it has at least one handle. */
export class RefCounts {
  readonly #graph: Graph;
  readonly #handles = new Map<ValueId, number>();

  constructor(graph: Graph) {
    this.#graph = graph;
  }

  /** Adds a handle. Returns the buffer's root value if this is its first handle. */
  retain(value: ValueId): ValueId | undefined {
    const root = rootOf(this.#graph, value);
    const before = this.#handles.get(root) ?? 0;
    this.#handles.set(root, before + 1);
    return before === 0 ? root : undefined;
  }

  /** Removes a handle. Returns the buffer's root value if this was its last handle. */
  release(value: ValueId): ValueId | undefined {
    const root = rootOf(this.#graph, value);
    const left = (this.#handles.get(root) ?? 0) - 1;
    this.#handles.set(root, left);
    return left === 0 ? root : undefined;
  }
}

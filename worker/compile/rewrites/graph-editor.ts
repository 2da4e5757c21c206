import type { KernelCall } from '../../engine/kernel-call.ts';
import { bytesOf, type DType } from '../../engine/tensor.ts';
import type { Graph, Node, Value, ValueId } from '../../graph/graph.ts';
import { prune } from '../../graph/prune.ts';

export type Origin = Pick<Node, 'layer' | 'role'>;

/** Rebuilds a graph node by node, in topological order. Values keep their ids until {@link finish}. */
export class GraphEditor {
  readonly #graph: Graph;
  readonly #values: Value[];
  readonly #nodes: Node[] = [];
  readonly #producers = new Map<ValueId, Node>();

  constructor(graph: Graph) {
    this.#graph = graph;
    this.#values = [...graph.values];
  }

  value(id: ValueId): Value {
    return this.#values[id] as Value;
  }

  root(id: ValueId): ValueId {
    const { aliasOf } = this.value(id);
    return aliasOf === undefined ? id : this.root(aliasOf);
  }

  /** The node that produces a value, looking through reshapes. */
  producer(id: ValueId): Node | undefined {
    return this.#producers.get(this.root(id));
  }

  defines(id: ValueId): boolean {
    return this.#producers.has(id);
  }

  append(call: KernelCall & Origin): void {
    const node = { ...call, id: this.#nodes.length };
    if (node.kernel === 'Reshape') {
      const output = node.outputs[0] as ValueId;
      const x = this.root(node.inputs['x'] as ValueId);
      this.#values[output] = { ...this.value(output), bytes: 0, aliasOf: x };
      node.inputs = { x };
    }
    this.#nodes.push(node);
    for (const id of node.outputs) this.#producers.set(id, node);
  }

  input(shape: readonly number[], dtype: DType = 'float32'): ValueId {
    const id = this.#values.length;
    this.#values.push({ id, shape, dtype, bytes: bytesOf({ shape, dtype }) });
    return id;
  }

  emit(origin: Origin, call: Omit<KernelCall, 'outputs'>, shape: readonly number[], dtype?: DType): ValueId {
    const id = this.input(shape, dtype);
    this.append({ ...origin, ...call, outputs: [id] });
    return id;
  }

  reshape(origin: Origin, x: ValueId, shape: readonly number[]): ValueId {
    const existing = [this.root(x), x].find((id) => this.value(id).shape.join() === shape.join());
    return (
      existing ?? this.emit(origin, { kernel: 'Reshape', inputs: { x }, attrs: { shape } }, shape, this.value(x).dtype)
    );
  }

  /** Defines the only output of `node` as a view of `x`, instead of running the node. */
  replace(node: Node, x: ValueId): void {
    const { shape } = this.value(node.outputs[0] as ValueId);
    this.append({ ...node, kernel: 'Reshape', inputs: { x }, attrs: { shape } });
  }

  /** Returns the new graph, with dead nodes removed and the remaining nodes renumbered. */
  finish(changes: Partial<Graph> = {}): Graph {
    return prune({ ...this.#graph, ...changes, values: this.#values, nodes: this.#nodes });
  }
}

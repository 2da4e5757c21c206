import { mapInputs } from '../../engine/kernel-call.ts';
import { elementsOf } from '../../engine/tensor.ts';
import type { Graph, Node, ValueId } from '../../graph/graph.ts';
import { GraphEditor, type Origin } from './graph-editor.ts';

/** Loops with fewer time steps than this are not batched, because batching them would save no kernel launches. */
const minSteps = 3;
/** A time step with more rows than this already saturates the device, so batching it would only cost memory. */
const maxStepRows = 2048;

/**
 * Batches the matmuls of an unrolled RNN across time steps. Matmuls that are part of the recurrence cannot be batched.
 * In an LSTM, four of the six matmuls per time step are batched. See Appleyard et al., 2016, "Optimizing Performance of
 * Recurrent Neural Networks on GPUs".
 *
 * - xₜ·W for all slices xₜ of an Unpack becomes an Unpack of X·W.
 * - A Pack of the input gradients dyₜ·Wᵀ becomes dY·Wᵀ.
 * - An AddN of the weight gradients xₜᵀ·dyₜ becomes Xᵀ·dY, and an AddN of bias gradients becomes one Sum.
 *
 * Results change only by the order of summation. Nodes and values are renumbered. Takes linear time.
 */
export function batchMatMuls(graph: Graph): Graph {
  return new Batcher(graph).run();
}

const isMatMul = ({ kernel }: Node) => kernel === 'BatchMatMul' || kernel === '_FusedMatMul';
const isZeros = (node: Node | undefined) => node?.kernel === 'Fill' && node.attrs['value'] === 0;
const outputOf = (node: Node) => node.outputs[0] as ValueId;
const inputOf = (node: Node, name: string) => node.inputs[name] as ValueId;
const inputsNamed = (nodes: readonly Node[], name: string) => nodes.map((node) => inputOf(node, name));
const listOf = (node: Node) => node.inputs['tensors'] as readonly ValueId[];

class Batcher {
  readonly #nodes: readonly Node[];
  readonly #editor: GraphEditor;
  /** The forward nodes, keyed by their `#rowFunction` and their input. */
  readonly #applications = new Map<string, Node>();
  /** Caches concatenations, because the gradients of a layer's input, weight and bias need the same concatenation. */
  readonly #concatenations = new Map<string, ValueId>();

  constructor(graph: Graph) {
    this.#nodes = graph.nodes;
    this.#editor = new GraphEditor(graph);
    for (const node of graph.nodes.filter(({ role }) => role === 'forward')) {
      const key = this.#rowFunction(node);
      if (key !== undefined) this.#applications.set(`${key} ${this.#editor.root(inputOf(node, 'a'))}`, node);
    }
  }

  run(): Graph {
    for (const node of this.#nodes) {
      if (node.role === 'forward') this.#hoist(node);
      else if (node.kernel === 'Pack') this.#batchPack(node);
      else if (node.kernel === 'AddN') this.#batchAddN(node);
      if (!this.#editor.defines(outputOf(node))) this.#editor.append(node);
    }
    return this.#editor.finish();
  }

  #shape(id: ValueId): readonly number[] {
    return this.#editor.value(id).shape;
  }

  #isMatrix(id: ValueId): boolean {
    return elementsOf(this.#shape(id).slice(0, -2)) === 1;
  }

  #isSmall(id: ValueId): boolean {
    const { shape, dtype } = this.#editor.value(id);
    return dtype === 'float32' && shape.length >= 2 && elementsOf(shape.slice(0, -1)) <= maxStepRows;
  }

  /**
   * Returns a key that identifies what `node` does to each row of its input `a`. The operation is either a matmul with
   * a weight, or a multiplication with a mask, such as a dropout mask. Returns undefined for any other node.
   */
  #rowFunction(node: Node): string | undefined {
    if (!isMatMul(node) && node.kernel !== 'Multiply') return undefined;
    const { a, ...shared } = node.inputs as { a: ValueId; b: ValueId };
    const { b, ...epilogue } = shared;
    const isRowWise = isMatMul(node)
      ? !node.attrs['transposeA'] &&
        this.#isMatrix(b) &&
        Object.values<ValueId>(epilogue).every((id) => this.#shape(id).length <= 1)
      : this.#shape(a).join() === this.#shape(outputOf(node)).join();
    if (!isRowWise || !this.#isSmall(a)) return undefined;
    const operands = mapInputs({ inputs: shared }, (id) => ({ root: this.#editor.root(id), shape: this.#shape(id) }));
    return JSON.stringify([node.kernel, node.attrs, this.#shape(a), operands]);
  }

  /** Applies the operation of the node `step` to `stacked`, which holds the inputs of `count` time steps. */
  #applyStacked(step: Node, stacked: ValueId, count: number): ValueId {
    const stackedShape = (id: ValueId) => {
      const shape = [count, ...this.#shape(id)];
      return isMatMul(step) ? [elementsOf(shape.slice(0, -1)), ...shape.slice(-1)] : shape;
    };
    const shared = inputOf(step, 'b');
    const a = this.#editor.reshape(step, stacked, stackedShape(inputOf(step, 'a')));
    const b = isMatMul(step) ? this.#editor.reshape(step, shared, this.#shape(shared).slice(-2)) : shared;
    return this.#editor.emit(step, { ...step, inputs: { ...step.inputs, a, b } }, stackedShape(outputOf(step)));
  }

  #concatenate(origin: Origin, ids: readonly ValueId[]): ValueId {
    const editor = this.#editor;
    const first = ids[0] as ValueId;
    const rows = elementsOf(this.#shape(first).slice(0, -1));
    const columns = this.#shape(first).at(-1) as number;
    const shape = [ids.length * rows, columns];
    const key = ids.map((id) => editor.root(id)).join();
    const source = editor.producer(first);
    const isUnpacked = source?.kernel === 'Unpack' && source.attrs['axis'] === 0 && source.outputs.join() === key;
    const existing = isUnpacked ? inputOf(source, 'value') : this.#concatenations.get(key);
    if (existing !== undefined) return editor.reshape(origin, existing, shape);
    const tensors = ids.map((id) => editor.reshape(origin, id, [rows, columns]));
    const matrix = editor.emit(origin, { kernel: 'Concat', inputs: { tensors }, attrs: { axis: 0 } }, shape);
    this.#concatenations.set(key, matrix);
    return matrix;
  }

  /** If `node`'s operation is repeated for every output of an Unpack, computes all repetitions in one batched node. */
  #hoist(node: Node): void {
    const editor = this.#editor;
    const key = this.#rowFunction(node);
    if (key === undefined) return;
    const slice = editor.root(inputOf(node, 'a'));
    const source = editor.producer(slice);
    if (source?.kernel !== 'Unpack' || source.outputs.length < minSteps) return;
    if (slice !== source.outputs[0] && slice !== source.outputs.at(-1)) return;
    const outputs = source.outputs.flatMap((id) => this.#applications.get(`${key} ${id}`)?.outputs ?? []);
    if (outputs.length < source.outputs.length || outputs.some((id) => editor.defines(id))) return;
    const slices = source.outputs.map((id) => editor.reshape(node, id, this.#shape(inputOf(node, 'a'))));
    const results = this.#applyStacked(node, this.#concatenate(node, slices), outputs.length);
    const value = editor.reshape(node, results, [outputs.length, ...this.#shape(outputOf(node))]);
    editor.append({ ...node, kernel: 'Unpack', inputs: { value }, attrs: { axis: 0 }, outputs });
  }

  #batchPack(node: Node): void {
    const stacked = listOf(node).length < minSteps ? undefined : this.#stackProducts(listOf(node));
    if (stacked === undefined) return;
    const shape = [listOf(node).length, ...this.#shape(listOf(node)[0] as ValueId)];
    const axis = ((node.attrs['axis'] as number) + shape.length) % shape.length;
    const x = this.#editor.reshape(node, stacked, shape);
    const perm = [...shape.keys()].slice(1).toSpliced(axis, 0, 0);
    if (axis === 0) this.#editor.replace(node, x);
    else this.#editor.append({ ...node, kernel: 'Transpose', inputs: { x }, attrs: { perm } });
  }

  /**
   * Computes the values `ids` with a single matmul. This requires that each value is a product with the same weight,
   * optionally followed by the same dropout mask. Otherwise returns undefined.
   */
  #stackProducts(ids: readonly ValueId[]): ValueId | undefined {
    const steps = ids.flatMap((id) => this.#editor.producer(id) ?? []);
    const keys = new Set(steps.map((step) => this.#rowFunction(step)));
    if (steps.length < ids.length || keys.size > 1 || keys.has(undefined)) return undefined;
    const first = steps[0] as Node;
    const operands = inputsNamed(steps, 'a');
    const stacked = isMatMul(first) ? this.#concatenate(first, operands) : this.#stackProducts(operands);
    return stacked === undefined ? undefined : this.#applyStacked(first, stacked, ids.length);
  }

  #batchAddN(node: Node): void {
    // Dropout adds a tensor of zeros to the first time step's gradient. Remove it, so that all time steps look alike.
    const nonzero = listOf(node).filter((id) => !isZeros(this.#editor.producer(id)));
    if (nonzero.length === 0) return;
    // Reverse the terms into time order, because the backward pass lists the last time step first.
    const terms = this.#mergeTerms(node, nonzero.toReversed());
    if (terms.length < listOf(node).length) this.#editor.replace(node, this.#add(node, terms));
  }

  #add(origin: Origin, tensors: readonly ValueId[]): ValueId {
    const first = tensors[0] as ValueId;
    if (tensors.length === 1) return first;
    return this.#editor.emit(origin, { kernel: 'AddN', inputs: { tensors }, attrs: {} }, this.#shape(first));
  }

  /** Merges similar terms of a sum. A term that cannot be merged, such as a regularizer's gradient, is kept as is. */
  #mergeTerms(origin: Origin, terms: readonly ValueId[]): ValueId[] {
    return [...Map.groupBy(terms, (id) => this.#termKind(id))].flatMap(([kind, group]) => {
      if (kind === undefined || group.length < minSteps) return group;
      const steps = group.map((id) => this.#editor.producer(id) as Node);
      const first = steps[0] as Node;
      const shape = this.#shape(outputOf(first));
      const merged = this.#editor.emit(
        origin,
        this.#mergedCall(origin, steps),
        isMatMul(first) ? shape.slice(-2) : shape,
      );
      return this.#editor.reshape(origin, merged, this.#shape(group[0] as ValueId));
    });
  }

  /**
   * Returns a key for a term of a sum. Terms with equal keys can be merged. A term is mergeable if it reduces over
   * rows, like a weight or bias gradient, or if it concatenates such reductions. Other terms give undefined.
   */
  #termKind(id: ValueId): string | undefined {
    const node = this.#editor.producer(id);
    if (node === undefined) return undefined;
    const { kernel, attrs } = node;
    const operands = Object.values(node.inputs).flat();
    const reducesRows =
      (kernel === 'BatchMatMul' && attrs['transposeA'] === true && !attrs['transposeB']) ||
      (kernel === 'Sum' && String(attrs['axis']) === '0' && this.#shape(inputOf(node, 'x')).length === 2);
    const canMerge = reducesRows
      ? operands.every((operand) => this.#isMatrix(operand) && this.#isSmall(operand))
      : kernel === 'Concat' && operands.some((part) => this.#termKind(part) !== undefined);
    return canMerge ? JSON.stringify([kernel, attrs, operands.map((operand) => this.#shape(operand))]) : undefined;
  }

  #mergedCall(origin: Origin, steps: readonly Node[]): Pick<Node, 'kernel' | 'inputs' | 'attrs'> {
    const first = steps[0] as Node;
    const { kernel, attrs } = first;
    if (kernel === 'Concat') {
      const parts = listOf(first).map((_, part) => steps.map((step) => listOf(step)[part] as ValueId));
      return {
        kernel,
        attrs,
        inputs: { tensors: parts.map((terms) => this.#add(origin, this.#mergeTerms(origin, terms))) },
      };
    }
    const inputs = Object.keys(first.inputs).map((name) => [name, this.#concatenate(origin, inputsNamed(steps, name))]);
    return { kernel, attrs, inputs: Object.fromEntries(inputs) };
  }
}

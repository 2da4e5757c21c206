import { type ChunkedAttrs, chunkedKernel, chunkIndexType, chunkRunsOf } from '../../engine/chunked.ts';
import type { Computation, TensorType } from '../../engine/computation.ts';
import { mapInputs } from '../../engine/kernel-call.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { macCount } from '../../graph/cost-model.ts';
import { type Graph, inputsOf, type Node } from '../../graph/graph.ts';
import { type Call, RowLoops } from './row-loops.ts';
import {
  alignedRowAxes,
  chunkAttrsOf,
  chunkShapeOf,
  isElementwise,
  isOneMatrix,
  mapOperands,
  rowAxisOf,
} from './row-rules.ts';

/**
 * The number of rows with which a model does most of its multiplications by weights. In a transformer, those are the
 * tokens of a micro-batch. 0 if the model multiplies no rows.
 */
export function rowCountOf(graph: Graph): number {
  const shapeOf = (node: Node, name: string) => graph.values[node.inputs[name] as number]!.shape;
  const macsByRows = new Map<number, number>();
  for (const node of graph.nodes) {
    const isProjection = node.kernel.endsWith('MatMul') && !node.attrs['transposeA'] && isOneMatrix(shapeOf(node, 'b'));
    if (!isProjection || node.role !== 'forward' || node.chunk !== undefined) continue;
    const rows = elementsOf(shapeOf(node, 'a').slice(0, -1));
    macsByRows.set(rows, (macsByRows.get(rows) ?? 0) + macCount(graph, node));
  }
  const [[rows] = [0]] = [...macsByRows].sort(([, a], [, b]) => b - a);
  return rows;
}

/**
 * Runs the calls that treat each row alone in loops over chunks of rows, so that only one chunk of their temporaries is
 * in memory. These are the norms, projections and MLPs, and their gradients. Only the order of summation changes.
 */
export function chunkRows(given: Computation, rows: number, chunks: number): Computation {
  if (chunks === 1 || rows < 2) return given;
  const computation = withTiledOperands(given, rows);
  const loops = new RowLoops(computation, rows);
  const runs = chunkRunsOf(rows, Math.ceil(rows / chunks));

  // Go backwards, so that a loop returns only what a later phase reads.
  const needed = new Set([...computation.results, ...computation.updates.map(({ value }) => value)]);
  const reversed: Call[] = [];
  const keep = (call: Call) => {
    reversed.push(call);
    for (const id of inputsOf(call)) needed.add(id);
  };
  for (const { calls, isLoop } of loops.phases.toReversed()) {
    if (!isLoop) {
      for (const call of calls.toReversed()) if (call.outputs.some((id) => needed.has(id))) keep(call);
      continue;
    }
    const outputs = calls.flatMap((call) => call.outputs).filter((id) => needed.has(id));
    if (outputs.length === 0) continue;
    const bodies = runs.map((run) => new LoopBody(computation, loops, calls, { rows, size: run.size }, outputs));
    const { sliced, whole } = bodies[0]!;
    const attrs: ChunkedAttrs = {
      length: rows,
      runs: runs.map((run, at) => ({ ...run, body: bodies[at]!.computation })),
      inputs: sliced.map(() => 1),
      outputs: outputs.map((id) => (loops.ruleOf(loops.producerOf(id)!)!.sums ? 'sum' : 1)),
    };
    keep({ kernel: chunkedKernel, inputs: { sliced, whole }, attrs, outputs });
  }
  return { ...computation, calls: reversed.reverse() };
}

/**
 * Tiles each operand that is broadcast over only some of the axes of the rows, so that it can be cut into chunks. An
 * example is the table of a rotary embedding, which all samples of a micro-batch share.
 */
function withTiledOperands(computation: Computation, rows: number): Computation {
  const values = [...computation.values];
  const calls: Call[] = [];
  const tiles = new Map<string, number>();
  const emit = (kernel: string, x: number, attrs: Call['attrs'], shape: readonly number[]) => {
    const id = values.push({ shape, type: values[x]!.type }) - 1;
    calls.push({ kernel, inputs: { x }, attrs, outputs: [id] });
    return id;
  };
  const tiled = (id: number, output: readonly number[], axis: number) => {
    const { shape } = values[id]!;
    const rowAxes = output.slice(0, axis + 1);
    if ([1, elementsOf(rowAxes)].includes(elementsOf(alignedRowAxes(shape, output, axis)))) return id;
    const aligned = [...Array<number>(output.length - shape.length).fill(1), ...shape];
    const target = aligned.map((size, at) => rowAxes[at] ?? size);
    const key = `${id} ${target.join()}`;
    const reps = target.map((size, at) => size / aligned[at]!);
    if (!tiles.has(key))
      tiles.set(key, emit('Tile', emit('Reshape', id, { shape: aligned }, aligned), { reps }, target));
    return tiles.get(key)!;
  };
  for (const call of computation.calls) {
    const output = values[call.outputs[0]!]!.shape;
    const axis = isElementwise(call) && call.origin !== undefined ? rowAxisOf(output, rows) : undefined;
    calls.push(axis === undefined ? call : { ...call, inputs: mapInputs(call, (id) => tiled(id, output, axis)) });
  }
  return { ...computation, values, calls };
}

/** The computation of one chunk in a loop, and the tensors that it reads from outside the loop. */
class LoopBody {
  readonly computation: Computation;
  readonly sliced: number[];
  readonly whole: number[];
  readonly #outer: Computation;
  readonly #loops: RowLoops;
  readonly #chunk: { rows: number; size: number };
  readonly #values: TensorType[] = [chunkIndexType];
  readonly #calls: Call[] = [];
  /** These three map ids of the outer computation to ids of the body. */
  readonly #computed = new Map<number, number>();
  readonly #slices = new Map<number, number>();
  readonly #wholes = new Map<number, number>();

  constructor(
    outer: Computation,
    loops: RowLoops,
    members: readonly Call[],
    chunk: { rows: number; size: number },
    outputs: readonly number[],
  ) {
    this.#outer = outer;
    this.#loops = loops;
    this.#chunk = chunk;
    for (const call of members) if (!loops.isRepeated(call.outputs[0]!)) this.#emit(call);
    const results = outputs.map((id) => this.#computed.get(id) ?? this.#chunkOf(id));
    const parameters = [0, ...this.#slices.values(), ...this.#wholes.values()];
    this.computation = { values: this.#values, parameters, calls: this.#calls, results, updates: [] };
    this.sliced = [...this.#slices.keys()];
    this.whole = [...this.#wholes.keys()];
  }

  #declare(type: TensorType): number {
    return this.#values.push(type) - 1;
  }

  #chunkTypeOf(id: number): TensorType {
    const { shape, type } = this.#outer.values[id]!;
    return { shape: chunkShapeOf(shape, this.#chunk.rows, this.#chunk.size), type };
  }

  #wholeOf(id: number): number {
    if (!this.#wholes.has(id)) this.#wholes.set(id, this.#declare(this.#outer.values[id]!));
    return this.#wholes.get(id)!;
  }

  #chunkOf(id: number): number {
    const root = this.#loops.rootOf(id);
    const type = this.#chunkTypeOf(id);
    if (!this.#computed.has(root) && this.#loops.isRepeated(root)) this.#emit(this.#loops.producerOf(root)!);
    if (!this.#computed.has(root) && !this.#slices.has(root)) this.#slices.set(root, this.#declare(type));
    const x = this.#computed.get(root) ?? this.#slices.get(root)!;
    if (this.#values[x]!.shape.join() === type.shape.join()) return x;
    const view = this.#declare(type);
    this.#calls.push({ kernel: 'Reshape', inputs: { x }, attrs: { shape: type.shape }, outputs: [view] });
    return view;
  }

  #emit(call: Call): void {
    const rule = this.#loops.ruleOf(call)!;
    const inputs = mapOperands(call, rule, (id, isWhole) => (isWhole ? this.#wholeOf(id) : this.#chunkOf(id)));
    const types = call.outputs.map((id) => (rule.sums ? this.#outer.values[id]! : this.#chunkTypeOf(id)));
    const { shape } = types[0]!;
    const outputs = types.map((type) => this.#declare(type));
    const chunked = { ...call, inputs, attrs: chunkAttrsOf(call, shape), outputs };
    if (call.kernel === 'RandomUniform') {
      // A chunk draws the numbers that its rows have in the whole tensor, so that dropout masks do not change.
      chunked.inputs = { ...inputs, firstRow: 0 };
      chunked.attrs = { ...chunked.attrs, rowElements: elementsOf(shape) / this.#chunk.size };
    }
    this.#calls.push(chunked);
    call.outputs.forEach((id, at) => this.#computed.set(id, outputs[at]!));
  }
}

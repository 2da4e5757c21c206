import { mapInputs } from '../../../engine/kernel-call.ts';
import { findLoops, type Loop, type Operand as LoopOperand } from '../../../engine/xla/lowering/loops/find.ts';
import { GraphError } from '../../../errors/graph-error.ts';
import { type Graph, inputsOf, type Node, type ValueId } from '../../../graph/graph.ts';
import { Builder, reshape, type Source, scalar, type Tensor, valueOf } from './builder.ts';
import type { OnnxModel, ValueInfo } from './graph.ts';
import { elementwise } from './kernels/elementwise.ts';
import { images } from './kernels/images.ts';
import { reductions } from './kernels/reductions.ts';
import { rowsOf, shapes, stack } from './kernels/shapes.ts';
import type { Translations } from './kernels/translation.ts';

export const translations: Translations = { ...elementwise, ...images, ...reductions, ...shapes };

/** A node of a model's inference, with the path of the layer that has called its kernel. */
export type LayerNode = Node & { layerName?: string };

export interface Inference {
  graph: Graph;
  inputNames: readonly string[];
  outputNames: readonly string[];
}

/** Translates a graph for the batch size with which it was traced. Throws GraphError if ONNX cannot express it. */
export function translate({ graph, inputNames, outputNames }: Inference): OnnxModel {
  refuseRandomness(graph);
  const translator = new Translator(graph, inputNames);
  const { nodes } = graph;
  const loops = new Map(findLoops(nodes, signaturesOf(graph)).loops.map((loop) => [loop.start, loop]));
  for (let at = 0; at < nodes.length; ) {
    const loop = loops.get(at);
    if (loop === undefined) translator.addNode(nodes[at]!);
    else translator.addLoop(loop);
    at += loop === undefined ? 1 : loop.period * loop.count;
  }
  const { builder } = translator;
  for (const [at, id] of graph.outputs.entries()) {
    const inputs = [builder.nameOf(translator.tensors.get(id)!)];
    builder.nodes.push({ op: 'Identity', inputs, outputs: [outputNames[at]!], attributes: {} });
  }
  const infoOf = (id: ValueId, name: string): ValueInfo => ({
    name,
    dtype: graph.values[id]!.dtype,
    shape: graph.values[id]!.shape,
  });
  const inputs = graph.feeds.map(({ value }, at) => infoOf(value, inputNames[at]!));
  const outputs = graph.outputs.map((id, at) => infoOf(id, outputNames[at]!));
  return { graph: { nodes: builder.nodes, inputs, outputs }, initializers: builder.initializers };
}

function refuseRandomness({ randomInputs: [random], nodes }: Graph): void {
  if (random === undefined) return;
  const reader: LayerNode | undefined = nodes.find((node) => inputsOf(node).includes(random.value));
  const problem = `the layer ${reader?.layerName ?? 'at the output'} draws random numbers in inference, so no ONNX file could give its predictions`;
  throw new GraphError(
    'unsupported',
    `${problem}; draw them only if the option training of its call is true, and pass that program as --program`,
  );
}

/** Two nodes get the same number if they differ only in the ids of their values. */
function signaturesOf({ nodes, values }: Graph): number[] {
  const numbers = new Map<string, number>();
  return nodes.map((node) => {
    const types = mapInputs(node, (id: ValueId) => `${values[id]!.dtype} ${values[id]!.shape.join()}`);
    const key = JSON.stringify([node.kernel, node.attrs, types]);
    if (!numbers.has(key)) numbers.set(key, numbers.size);
    return numbers.get(key)!;
  });
}

/** An output of the call at `offset` in a loop's body, as it was `lag` iterations earlier. */
interface Carried {
  offset: number;
  output: number;
  lag: number;
}

class Translator {
  readonly builder = new Builder();
  readonly tensors = new Map<ValueId, Tensor>();
  readonly #graph: Graph;
  /** The index of the last node that reads each value. */
  readonly #lastReaders = new Map<ValueId, number>();

  constructor(graph: Graph, inputNames: readonly string[]) {
    this.#graph = graph;
    graph.feeds.forEach(({ value }, at) => this.tensors.set(value, valueOf(inputNames[at]!, graph.values[value]!)));
    for (const { value, data, weight } of graph.constants) {
      const { shape, dtype } = graph.values[value]!;
      const source: Source =
        weight === undefined ? { kind: 'constant', data, shape } : { kind: 'weight', weight, shape };
      this.tensors.set(value, { shape, dtype, source });
    }
    graph.nodes.forEach((node, at) => inputsOf(node).forEach((id) => this.#lastReaders.set(id, at)));
    for (const id of graph.outputs) this.#lastReaders.set(id, Infinity);
  }

  addNode(node: Node): void {
    const outputs = this.#call(
      node,
      inputsOf(node).map((id) => this.tensors.get(id)!),
    );
    node.outputs.forEach((id, at) => this.tensors.set(id, outputs[at]!));
  }

  /** @param operands the node's inputs in the order of `inputsOf` */
  #call(node: LayerNode, operands: readonly Tensor[]): Tensor[] {
    const { builder } = this;
    const { kernel, attrs, layerName = '' } = node;
    const translation = translations[kernel];
    if (translation === undefined) {
      const problem = `the layer ${layerName} calls the kernel ${kernel}, which has no translation to ONNX`;
      throw new GraphError('unsupported', `${problem}; write that layer with other ops, or export with --format tfjs`);
    }
    builder.layerName = layerName;
    const remaining = operands.values();
    const inputs = mapInputs(node, () => remaining.next().value!);
    const types = node.outputs.map((id) => this.#graph.values[id]!);
    const results = translation(inputs as never, attrs as never, { builder, result: types[0]! });
    const tensors = typeof results === 'string' ? [valueOf(results, types[0]!)] : [results].flat();
    return tensors.map((tensor, at) => reshape(tensor, types[at]!.shape));
  }

  /** Writes the time steps of a recurrent layer as one Loop. */
  addLoop(loop: Loop): void {
    const { builder } = this;
    const { start, period, count } = loop;
    const idOf = ({ offset, output }: Omit<Carried, 'lag'>, iteration: number) =>
      this.#graph.nodes[start + iteration * period + offset]!.outputs[output]!;
    const iterations = Array.from({ length: count }, (_, at) => at);
    const calls = this.#graph.nodes.slice(start, start + period);
    const isReadLater = (id: ValueId) => (this.#lastReaders.get(id) ?? 0) >= start + period * count;
    const scanned = calls
      .flatMap(({ outputs }, offset) => outputs.map((_, output) => ({ offset, output })))
      .filter((place) => iterations.some((at) => isReadLater(idOf(place, at))));
    const carried = carriedOf(loop);
    const initial = carried.map((each) => this.tensors.get(idOf(each, -each.lag))!);
    const states = initial.map((type) => valueOf(builder.newName('state'), type));
    const stateOf = (wanted: Carried) => states[carried.findIndex((each) => isSame(each, wanted))]!;
    const stacks = new Map(
      loop.operands.flat().flatMap((operand) => {
        if (operand.kind !== 'row') return [];
        const rows = iterations.map(
          (at) => this.tensors.get(operand.stack.rows[operand.first + at * operand.stride]!)!,
        );
        const steps = stack(builder, rows);
        return [[operand, { steps, name: builder.nameOf(steps) }] as const];
      }),
    );
    const iteration = builder.newName('iteration');
    const condition = builder.newName('condition');

    const { nodes, result: outputs } = builder.subgraph(() => {
      const computed: Tensor[][] = [];
      const read = (operand: LoopOperand): Tensor => {
        if (operand.kind === 'invariant') return this.tensors.get(operand.id)!;
        if (operand.kind === 'row') {
          const { steps, name } = stacks.get(operand)!;
          return valueOf(builder.op('Gather', [name, iteration]), { ...steps, shape: steps.shape.slice(1) });
        }
        return at(placeOf(operand, computed.length, period));
      };
      const at = (place: Carried) => (place.lag === 0 ? computed[place.offset]![place.output]! : stateOf(place));
      for (const [offset, call] of calls.entries()) computed.push(this.#call(call, loop.operands[offset]!.map(read)));
      const results = [
        ...carried.map((each) => at({ ...each, lag: each.lag - 1 })),
        ...scanned.map((each) => at({ ...each, lag: 0 })),
      ];
      // Each output of a subgraph must be a value of its own.
      const goesOn: ValueInfo = { name: builder.op('Identity', [condition]), dtype: 'bool', shape: [] };
      return [goesOn, ...results.map((tensor) => ({ name: builder.op('Identity', [tensor]), dtype: tensor.dtype }))];
    });
    const inputs: ValueInfo[] = [
      { name: iteration, dtype: 'int64', shape: [] },
      { name: condition, dtype: 'bool', shape: [] },
      ...states.map((state) => ({ name: builder.nameOf(state), dtype: state.dtype })),
    ];
    const operands = [builder.sizes(count), scalar(1, 'bool'), ...initial];
    const names = builder.multiple('Loop', operands, outputs.length - 1, { body: { nodes, inputs, outputs } });
    for (const [index, place] of scanned.entries()) {
      const { shape, dtype } = this.#graph.values[idOf(place, 0)]!;
      const rows = rowsOf(valueOf(names[carried.length + index]!, { shape: [count, ...shape], dtype }));
      rows.forEach((row, at) => this.tensors.set(idOf(place, at), row));
    }
  }
}

const isSame = (a: Carried, b: Carried): boolean => a.offset === b.offset && a.output === b.output && a.lag === b.lag;

function placeOf(
  { distance, output }: { distance: number; output: number },
  readerOffset: number,
  period: number,
): Carried {
  const lag = Math.max(0, Math.ceil((distance - readerOffset) / period));
  return { offset: readerOffset - distance + lag * period, output, lag };
}

/** The states of a loop. A value that is read two iterations later passes through two states. */
function carriedOf({ operands, period }: Loop): Carried[] {
  const read = operands.flatMap((ofCall, offset) =>
    ofCall.flatMap((operand) => (operand.kind === 'computed' ? placeOf(operand, offset, period) : [])),
  );
  const all = read.flatMap((place) => Array.from({ length: place.lag }, (_, at) => ({ ...place, lag: at + 1 })));
  return all.filter((place, at) => all.findIndex((other) => isSame(other, place)) === at);
}

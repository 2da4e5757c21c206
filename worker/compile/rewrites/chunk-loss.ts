import { mapInputs, unaryKernels } from '../../engine/kernel-call.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { dependentsOf, type Graph, inputsOf, type Node, type Value, type ValueId } from '../../graph/graph.ts';
import { isContraction } from '../../graph/kernel-kinds.ts';
import { GraphEditor } from './graph-editor.ts';

/**
 * A node runs once per chunk of rows. This type says how the node's outputs are then combined. `logits` means that they
 * are not combined, because each output is used only within its chunk.
 */
type Combination = 'logits' | 'concat' | 'sum' | 'mean';

const elementwise = new Set([
  ...unaryKernels,
  ...'Add AddN Sub Multiply RealDiv Maximum Minimum SquaredDifference Cast ClipByValue Softmax ReluGrad'.split(' '),
  ...'Equal NotEqual Greater GreaterEqual Less LessEqual LogicalAnd LogicalOr'.split(' '),
]);

/**
 * The matmuls of a model's output head, plus the nodes that read their logits. A tensor that is derived from the logits
 * and has the same size, such as their softmax, also counts as logits.
 */
interface Head {
  rows: number;
  nodes: ReadonlyMap<Node, Combination>;
}

/**
 * Computes the output head, the loss, the metrics and their gradients for one chunk of rows at a time. The logits of
 * the whole batch are thus never in memory (Hsu et al., 2024, "Liger Kernel"). Nothing is recomputed, and only the
 * order of summation changes.
 * @returns undefined if the model does not end with a matmul, if rows depend on each other, or if rows are too few
 */
export function chunkLoss(graph: Graph, chunks: number): Graph | undefined {
  if (chunks === 1) return graph;
  const matMuls = headMatMuls(graph);
  if (matMuls.length === 0) return undefined;
  const chunked = chunkHead(graph, matMuls, chunks);
  // The matmuls cannot run chunk by chunk if one needs the combined results of another, as in a residual stream. The
  // head is then only the last matmul.
  return chunked ?? (matMuls.length > 1 ? chunkHead(graph, matMuls.slice(-1), chunks) : undefined);
}

function chunkHead(graph: Graph, matMuls: readonly Node[], chunks: number): Graph | undefined {
  const head = findHead(graph, matMuls);
  if (head === undefined || head.rows < chunks) return undefined;
  const results = [...head.nodes].filter(([, combination]) => combination !== 'logits');
  const later = dependentsOf(
    graph.nodes,
    results.map(([node]) => ({ value: outputOf(node) })),
  );
  if ([...head.nodes.keys()].flatMap(inputsOf).some((id) => later.has(id))) return undefined;

  const last = [...head.nodes.keys()].at(-1)!;
  const { before = [], after = [] } = Object.groupBy(
    graph.nodes.filter((node) => !head.nodes.has(node)),
    (node) => (node.id < last.id && !later.has(outputOf(node)) ? 'before' : 'after'),
  );
  const editor = new GraphEditor(graph);
  for (const node of before) editor.append(node);
  const parts = new Map(results.map(([node]): [Node, ValueId[]] => [node, []]));
  const size = Math.ceil(head.rows / chunks);
  for (let first = 0; first < head.rows; first += size)
    emitChunk(editor, head, { chunk: first / size, first, rows: Math.min(size, head.rows - first) }, parts);
  for (const [node, tensors] of parts) {
    const { id, shape, dtype } = editor.value(tensors[0] as ValueId);
    const concat = { kernel: 'Concat', inputs: { tensors }, attrs: { axis: 0 } };
    editor.replace(node, tensors.length === 1 ? id : editor.emit(node, concat, shape.with(0, head.rows), dtype));
  }
  for (const node of after) editor.append(node);
  return editor.finish();
}

const outputOf = (node: Node) => node.outputs[0] as ValueId;
const isMatMul = ({ kernel }: Node) => kernel.endsWith('MatMul');
const rowsOf = (shape: readonly number[]) => elementsOf(shape.slice(0, -1));
const isOneMatrix = (shape: readonly number[]) => elementsOf(shape.slice(0, -2)) === 1;
const isOfModel = ({ role, isLoss }: Node) => role === 'forward' && !isLoss;

/**
 * Finds the matmuls of the output head, in the order of the graph. These are the model's last contraction, and every
 * matmul whose result is combined with it element by element. A plain head has one matmul. LoRA on the head adds a
 * second one, and so do trained token rows.
 * @returns no node if the model's last contraction does not multiply rows by one matrix
 */
function headMatMuls({ nodes, values }: Graph): Node[] {
  const shapeOf = (id: unknown) => (values[id as ValueId] as Value).shape;
  const multipliesRows = (node: Node) =>
    isMatMul(node) && !node.attrs['transposeA'] && isOneMatrix(shapeOf(node.inputs['b']));
  const ofModel = nodes.filter(isOfModel);
  const last = ofModel.findLast(isContraction);
  if (last === undefined || !multipliesRows(last)) return [];
  const logitsShape = shapeOf(outputOf(last));
  const isSizeOfLogits = (shape: readonly number[]) =>
    rowsOf(shape) === rowsOf(logitsShape) && shape.at(-1) === logitsShape.at(-1);

  const terms = dependentsOf(ofModel, [{ value: outputOf(last) }]);
  const matMuls: Node[] = [];
  for (const node of ofModel.toReversed()) {
    if (!terms.has(outputOf(node)) || !isSizeOfLogits(shapeOf(outputOf(node)))) continue;
    if (multipliesRows(node)) matMuls.unshift(node);
    else if (node.kernel === 'Reshape' || elementwise.has(node.kernel)) for (const id of inputsOf(node)) terms.add(id);
  }
  return matMuls;
}

function findHead(graph: Graph, matMuls: readonly Node[]): Head | undefined {
  const shapeOf = (id: unknown) => (graph.values[id as ValueId] as Value).shape;
  const isMatrix = (id: unknown) => isOneMatrix(shapeOf(id));
  const logitsShape = shapeOf(outputOf(matMuls[0]!));
  const rows = rowsOf(logitsShape);
  const classes = logitsShape.at(-1);
  const logits = new Set<unknown>();

  const combinationOf = (node: Node): Combination | undefined => {
    const { kernel, inputs, attrs } = node;
    const shape = shapeOf(outputOf(node));
    if (kernel === 'SoftmaxCrossEntropy') return 'mean';
    if (matMuls.includes(node)) return logits.has(inputs['b']) ? undefined : 'logits';
    if (isMatMul(node)) {
      if (!isMatrix(inputs['b'])) return undefined;
      if (!attrs['transposeA']) return logits.has(inputs['b']) ? undefined : 'concat';
      return kernel === 'BatchMatMul' && isMatrix(inputs['a']) && !attrs['transposeB'] ? 'sum' : undefined;
    }
    if (/^(Sum|Mean|Max|Min|ArgMax)$/.test(kernel)) {
      const rank = shapeOf(inputs['x']).length;
      const axes = [(attrs['axis'] ?? []) as number | number[]].flat().map((axis) => (axis + rank) % rank);
      if (axes.includes(rank - 1)) return elementsOf(shape) === rows ? 'concat' : undefined;
      return kernel === 'Sum' && elementsOf(shape) === classes ? 'sum' : undefined;
    }
    const isRowWise =
      /^(Reshape|SoftmaxCrossEntropyGrad)$/.test(kernel) ||
      (elementwise.has(kernel) && inputsOf(node).every((id) => [1, rows].includes(rowsOf(shapeOf(id)))));
    return isRowWise && rowsOf(shape) === rows && shape.at(-1) === classes ? 'logits' : undefined;
  };

  const nodes = new Map<Node, Combination>();
  for (const node of graph.nodes) {
    if (!matMuls.includes(node) && !inputsOf(node).some((id) => logits.has(id))) continue;
    const combination = combinationOf(node);
    if (combination === undefined) return undefined;
    nodes.set(node, combination);
    if (combination === 'logits') logits.add(outputOf(node));
  }
  const returned = [...graph.outputs, ...graph.variables.map(({ localGradient }) => localGradient)];
  return returned.some((id) => logits.has(id)) ? undefined : { rows, nodes };
}

/**
 * Emits the nodes of one chunk. `parts` has an entry for each node whose outputs are combined across chunks. The entry
 * collects either the output of every chunk, or the running sum of the outputs.
 */
function emitChunk(
  editor: GraphEditor,
  head: Head,
  { chunk, first, rows }: { chunk: number; first: number; rows: number },
  parts: ReadonlyMap<Node, ValueId[]>,
): void {
  const logits = new Map<ValueId, ValueId>();
  for (const [node, combination] of head.nodes) {
    const origin = { ...node, chunk };
    const slice = (id: ValueId, rest: readonly number[]) => {
      const inputs = { x: editor.reshape(origin, id, [head.rows, ...rest]) };
      const attrs = { begin: [first, ...rest.map(() => 0)], size: [rows, ...rest] };
      return editor.emit(origin, { kernel: 'Slice', inputs, attrs }, attrs.size, editor.value(id).dtype);
    };
    const weighted = (a: ValueId) => editor.scale(origin, a, rows / head.rows);
    const inputs = mapInputs(node, (id) => {
      const { shape } = editor.value(id);
      if (logits.has(id)) return logits.get(id) as ValueId;
      if (node.kernel.startsWith('SoftmaxCrossEntropy'))
        return id === node.inputs['dy'] ? weighted(id) : slice(id, shape.slice(1));
      const hasRows = isMatMul(node) ? id === node.inputs['a'] || combination === 'sum' : rowsOf(shape) > 1;
      return hasRows ? slice(id, shape.slice(-1)) : editor.reshape(origin, id, shape.slice(-2));
    });
    const whole = editor.value(outputOf(node));
    const { attrs, shape } = chunkSignature(node, combination, whole.shape, rows);
    const output =
      node.kernel === 'Reshape'
        ? (inputs['x'] as ValueId)
        : editor.emit(origin, { kernel: node.kernel, inputs, attrs }, shape, whole.dtype);
    const earlier = parts.get(node);
    if (earlier === undefined) logits.set(whole.id, output);
    else if (combination === 'concat') earlier.push(output);
    else {
      const a = earlier.pop();
      const b = combination === 'mean' ? weighted(output) : output;
      earlier.push(a === undefined ? b : editor.emit(origin, { kernel: 'Add', inputs: { a, b }, attrs: {} }, shape));
    }
  }
}

/** The attributes and output shape of `node` for one chunk. Within a chunk, logits have the shape [rows, classes]. */
function chunkSignature(node: Node, combination: Combination, whole: readonly number[], rows: number) {
  const { attrs } = node;
  if (combination === 'mean') return { attrs, shape: whole };
  if (isMatMul(node) && combination === 'sum') return { attrs, shape: whole.slice(-2) };
  if (isMatMul(node) || combination === 'logits')
    return { attrs: node.kernel === 'Softmax' ? { dim: 1 } : attrs, shape: [rows, ...whole.slice(-1)] };
  if (combination === 'sum') return { attrs: { axis: [0], keepDims: false }, shape: whole.slice(-1) };
  return { attrs: node.kernel === 'ArgMax' ? { axis: 1 } : { axis: [1], keepDims: false }, shape: [rows] };
}

/**
 * Maps each Slice node that feeds a matmul of the output head to the results of the previous chunk. The Slice must wait
 * for those results, because the compiler would otherwise merge or interleave the chunks.
 */
export function chunkBarriers({ nodes }: Graph): Map<Node, ValueId[]> {
  const chunks = [
    ...Map.groupBy(
      nodes.filter(({ chunk }) => chunk !== undefined),
      ({ chunk }) => chunk,
    ).values(),
  ];
  return new Map(
    chunks.slice(1).flatMap((next, at) => {
      const previous = chunks[at] as Node[];
      const consumed = new Set(previous.flatMap(inputsOf));
      const results = previous.map(outputOf).filter((id) => !consumed.has(id));
      const matMuls = next.filter((node) => isMatMul(node) && isOfModel(node));
      const operands = new Set(matMuls.flatMap(inputsOf));
      const slices = next.filter((node) => node.kernel === 'Slice' && operands.has(outputOf(node)));
      return slices.map((slice) => [slice, results]);
    }),
  );
}

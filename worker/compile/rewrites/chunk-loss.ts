import { elementsOf } from '../../engine/tensor.ts';
import { dependentsOf, type Graph, inputsOf, type Node, type Value, type ValueId } from '../../graph/graph.ts';
import { isContraction } from '../../graph/kernel-kinds.ts';
import {
  chunkAttrsOf,
  chunkShapeOf,
  isElementwise,
  isOneMatrix,
  mapOperands,
  rowAxisOf,
  rowRuleOf,
} from '../chunks/row-rules.ts';
import { GraphEditor } from './graph-editor.ts';

/**
 * A node runs once per chunk of rows. This type says how the node's outputs are then combined. `logits` means that they
 * are not combined, because each output is used only within its chunk.
 */
type Combination = 'logits' | 'concat' | 'sum';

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
 * the whole batch are thus never in memory (Hsu et al., 2024, "Liger Kernel"). Only the order of summation changes. The
 * head of a frozen reference model, as in DPO, is chunked too.
 * @returns undefined if the model does not end with a matmul, if rows depend on each other, or if rows are too few
 */
export function chunkLoss(graph: Graph, chunks: number): Graph | undefined {
  if (chunks === 1) return graph;
  const withReference = chunkReferenceHead(graph, chunks) ?? graph;
  const last = lastContraction(withReference);
  const matMuls = last === undefined ? [] : headMatMuls(withReference, last);
  // The matmuls cannot run chunk by chunk if one needs the combined results of another, as in a residual stream. The
  // head is then only the last matmul.
  const candidates = matMuls.length > 1 ? [matMuls, matMuls.slice(-1)] : [matMuls];
  const passes = candidates.map((each) => passesOver(withReference, each, chunks)).find((each) => each !== undefined);
  return passes && rewrite(withReference, passes, chunks);
}

/** Chunks a head whose cross entropy has no gradient. Its chunks run at once, so that its input need not be kept. */
function chunkReferenceHead(graph: Graph, chunks: number): Graph | undefined {
  const last = lastContraction(graph);
  const ofLastHead = dependentsOf(graph.nodes, last === undefined ? [] : [{ value: outputOf(last) }]);
  const loss = graph.nodes.find((node) => node.kernel === 'SoftmaxCrossEntropy' && !ofLastHead.has(outputOf(node)));
  const matMul = loss && ancestorsOf(graph.nodes, [loss]).findLast((node) => isOfModel(node) && isContraction(node));
  const passes = matMul && passesOver(graph, headMatMuls(graph, matMul), chunks);
  const nodes = passes?.flatMap((pass) => [...pass.nodes.keys()]);
  const isSelfContained = nodes?.every((node) => node.role === 'forward' && !ofLastHead.has(outputOf(node)));
  return passes && isSelfContained ? rewrite(graph, passes, chunks) : undefined;
}

/**
 * Returns the nodes of each pass over the chunks. One pass is enough for a mean over the rows, and recomputes nothing.
 * In DPO, however, the gradient of a row depends on the losses of all rows. A second pass then computes the logits
 * again, together with their gradients.
 */
function passesOver(graph: Graph, matMuls: readonly Node[], chunks: number): Head[] | undefined {
  const head = matMuls.length === 0 ? undefined : findHead(graph, matMuls);
  if (head === undefined || head.rows < chunks) return undefined;
  if (!needsOwnResults(graph, head)) return [head];
  const partOf = (isKept: (node: Node, combination: Combination) => boolean): Head => ({
    rows: head.rows,
    nodes: new Map([...head.nodes].filter(([node, combination]) => isKept(node, combination))),
  });
  const passes = [
    partOf(({ role }) => role === 'forward'),
    partOf(({ role }, combination) => role !== 'forward' || combination === 'logits'),
  ];
  return passes.some((pass) => needsOwnResults(graph, pass)) ? undefined : passes;
}

const resultsOf = (head: Head) => [...head.nodes.keys()].filter((node) => head.nodes.get(node) !== 'logits');

/** Whether a node of `head` needs a result of `head` that is complete only after the last chunk. */
function needsOwnResults(graph: Graph, head: Head): boolean {
  const results = resultsOf(head).map((node) => ({ value: outputOf(node) }));
  const later = dependentsOf(graph.nodes, results);
  return [...head.nodes.keys()].flatMap(inputsOf).some((id) => later.has(id));
}

/** Runs the passes where the head's first matmul was. What they need of the later nodes, such as labels, moves up. */
function rewrite(graph: Graph, passes: readonly Head[], chunks: number): Graph {
  const editor = new GraphEditor(graph);
  const placed = new Set(passes.flatMap(({ nodes }) => [...nodes.keys()]));
  const [firstMatMul] = placed;
  const place = (nodes: readonly Node[]) => {
    for (const node of nodes) {
      if (!placed.has(node)) editor.append(node);
      placed.add(node);
    }
  };
  place(graph.nodes.filter(({ id }) => id < firstMatMul!.id));
  let chunk = graph.nodes.reduce((next, node) => Math.max(next, (node.chunk ?? -1) + 1), 0);
  for (const pass of passes) {
    place(ancestorsOf(graph.nodes, [...pass.nodes.keys()]));
    const parts = new Map(resultsOf(pass).map((node): [Node, ValueId[]] => [node, []]));
    const size = Math.ceil(pass.rows / chunks);
    for (let first = 0; first < pass.rows; first += size)
      emitChunk(editor, pass, { chunk: chunk++, first, rows: Math.min(size, pass.rows - first) }, parts);
    for (const [node, tensors] of parts) {
      editor.replace(node, tensors.length === 1 ? tensors[0]! : concatenate(editor, node, tensors, pass.rows));
    }
  }
  place(graph.nodes);
  return editor.finish();
}

function concatenate(editor: GraphEditor, node: Node, tensors: readonly ValueId[], rows: number): ValueId {
  const { shape, dtype } = editor.value(outputOf(node));
  const concat = { kernel: 'Concat', inputs: { tensors }, attrs: { axis: rowAxisOf(shape, rows) } };
  return editor.emit(node, concat, chunkShapeOf(shape, rows, rows), dtype);
}

/** The nodes that `readers` depend on, in the order of `nodes`. */
function ancestorsOf(nodes: readonly Node[], readers: readonly Node[]): Node[] {
  const needed = new Set(readers.flatMap(inputsOf));
  const ancestors: Node[] = [];
  for (const node of nodes.toReversed()) {
    if (!node.outputs.some((id) => needed.has(id))) continue;
    ancestors.push(node);
    for (const id of inputsOf(node)) needed.add(id);
  }
  return ancestors.reverse();
}

const outputOf = (node: Node) => node.outputs[0] as ValueId;
const isMatMul = ({ kernel }: Node) => kernel.endsWith('MatMul');
const rowsOf = (shape: readonly number[]) => elementsOf(shape.slice(0, -1));
const isOfModel = ({ role, isLoss }: Node) => role === 'forward' && !isLoss;
const lastContraction = ({ nodes }: Graph) => nodes.findLast((node) => isOfModel(node) && isContraction(node));

/**
 * Finds the matmuls of an output head, in the order of the graph. These are `last`, and every matmul whose result is
 * combined with it element by element. A plain head has one matmul. LoRA on the head adds a second one, and so do
 * trained token rows.
 * @returns no node if `last` does not multiply rows by one matrix
 */
function headMatMuls({ nodes, values }: Graph, last: Node): Node[] {
  const shapeOf = (id: unknown) => (values[id as ValueId] as Value).shape;
  const multipliesRows = (node: Node) =>
    isMatMul(node) && !node.attrs['transposeA'] && isOneMatrix(shapeOf(node.inputs['b']));
  const ofModel = nodes.filter(isOfModel);
  if (!multipliesRows(last)) return [];
  const logitsShape = shapeOf(outputOf(last));
  const isSizeOfLogits = (shape: readonly number[]) =>
    rowsOf(shape) === rowsOf(logitsShape) && shape.at(-1) === logitsShape.at(-1);

  const terms = dependentsOf(ofModel, [{ value: outputOf(last) }]);
  const matMuls: Node[] = [];
  for (const node of ofModel.toReversed()) {
    if (!terms.has(outputOf(node)) || !isSizeOfLogits(shapeOf(outputOf(node)))) continue;
    if (multipliesRows(node)) matMuls.unshift(node);
    else if (/^(Reshape|Softmax)$/.test(node.kernel) || isElementwise(node))
      for (const id of inputsOf(node)) terms.add(id);
  }
  return matMuls;
}

function findHead(graph: Graph, matMuls: readonly Node[]): Head | undefined {
  const shapeOf = (id: unknown) => (graph.values[id as ValueId] as Value).shape;
  const logitsShape = shapeOf(outputOf(matMuls[0]!));
  const rows = rowsOf(logitsShape);
  const logits = new Set<unknown>();

  const combinationOf = (node: Node): Combination | undefined => {
    const rule = rowRuleOf(node, shapeOf, rows);
    if (rule === undefined || node.outputs.length > 1) return undefined;
    if (rule.whole.some((name) => logits.has(node.inputs[name]))) return undefined;
    if (rule.sums) return 'sum';
    if (isMatMul(node)) return matMuls.includes(node) ? 'logits' : 'concat';
    const elements = elementsOf(shapeOf(outputOf(node)));
    if (elements === rows) return 'concat';
    return elements === elementsOf(logitsShape) ? 'logits' : undefined;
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
  const shapeOf = (id: ValueId) => editor.value(id).shape;
  for (const [node, combination] of head.nodes) {
    const origin = { ...node, chunk };
    const slice = (id: ValueId) => {
      const { shape, dtype } = editor.value(id);
      const axis = rowAxisOf(shape, head.rows)!;
      const size = chunkShapeOf(shape, head.rows, rows);
      const begin = size.map(() => 0).with(axis, (first * size[axis]!) / rows);
      const x = editor.reshape(origin, id, chunkShapeOf(shape, head.rows, head.rows));
      return editor.emit(origin, { kernel: 'Slice', inputs: { x }, attrs: { begin, size } }, size, dtype);
    };
    const rule = rowRuleOf(node, shapeOf, head.rows)!;
    const inputs = mapOperands(node, rule, (id, isWhole) => (isWhole ? id : (logits.get(id) ?? slice(id))));
    const whole = editor.value(outputOf(node));
    const shape = rule.sums ? whole.shape : chunkShapeOf(whole.shape, head.rows, rows);
    const call = { kernel: node.kernel, inputs, attrs: chunkAttrsOf(node, shape) };
    const output = editor.emit(origin, call, shape, whole.dtype);
    const earlier = parts.get(node);
    if (earlier === undefined) logits.set(whole.id, output);
    else if (combination === 'concat') earlier.push(output);
    else {
      const a = earlier.pop();
      const add = { kernel: 'Add', inputs: { a: a!, b: output }, attrs: {} };
      earlier.push(a === undefined ? output : editor.emit(origin, add, shape));
    }
  }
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

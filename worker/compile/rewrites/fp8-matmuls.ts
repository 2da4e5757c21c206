import { fp8WordsPerRow } from '../../engine/fp8.ts';
import { dequantizingKernels, isStack } from '../../engine/quantized-matrix.ts';
import { type Graph, inputsOf, type Node, rootOf, type ValueId } from '../../graph/graph.ts';
import { GraphEditor } from './graph-editor.ts';

/** Whether a node dequantizes the weight of a projection that is multiplied in FP8. Experts are not. */
export function isFp8Projection({ kernel, attrs }: Node): boolean {
  return kernel === dequantizingKernels.fp8 && !isStack(attrs['shape'] as number[]);
}

/**
 * Makes each matmul with a frozen FP8 projection read the weight's codes, so that the weight is never dequantized.
 * @param transposes whether the backward pass reads a transposed copy of the codes, as cuBLASLt needs it
 */
export function fp8MatMuls(graph: Graph, transposes: boolean): Graph {
  if (!graph.nodes.some(isFp8Projection)) return graph;
  const editor = new GraphEditor(graph);
  const copies = new Map<Node, ValueId>();
  for (const node of graph.nodes) {
    const weight = fp8WeightOf(node, editor);
    if (weight === undefined) {
      editor.append(node);
      continue;
    }
    const shape = weight.attrs['shape'] as [inputs: number, outputs: number];
    const needsCopy = transposes && node.attrs['transposeB'] === true;
    if (needsCopy && !copies.has(weight)) {
      const call = { kernel: 'TransposeFp8', inputs: weight.inputs, attrs: { shape } };
      const words = shape[0] * fp8WordsPerRow(shape[1]);
      copies.set(weight, editor.emit({ layer: node.layer, role: node.role }, call, [words]));
    }
    const inputs = { ...node.inputs, b: weight.inputs['x']!, ...(needsCopy && { transposed: copies.get(weight)! }) };
    editor.append({ ...node, kernel: 'Fp8MatMul', inputs, attrs: { ...node.attrs, shape } });
  }
  return withSeparateAdapters(editor.finish());
}

/**
 * Marks the matmuls whose result is added to an FP8 product, such as LoRA's. XLA would let cuBLASLt do that addition,
 * and the FP8 product would then need a pass over memory only to be scaled. Now its reader scales it and adds.
 */
function withSeparateAdapters(graph: Graph): Graph {
  const producers = new Map(graph.nodes.map((node) => [node.outputs[0], node]));
  const adapters = new Set<Node | undefined>();
  for (const sum of graph.nodes.filter(({ kernel }) => kernel === 'Add' || kernel === 'AddN')) {
    const terms = inputsOf(sum).map((id) => producers.get(rootOf(graph, id)));
    if (!terms.some((term) => term?.kernel === 'Fp8MatMul')) continue;
    for (const term of terms) if (term?.kernel === 'BatchMatMul') adapters.add(term);
  }
  const separate = (node: Node): Node => ({ ...node, attrs: { ...node.attrs, isMaterialized: true } });
  return { ...graph, nodes: graph.nodes.map((node) => (adapters.has(node) ? separate(node) : node)) };
}

/** If `node` multiplies rows by an FP8 projection, returns the node that dequantizes its weight. */
function fp8WeightOf({ kernel, inputs, attrs }: Node, editor: GraphEditor): Node | undefined {
  if (!kernel.endsWith('MatMul') || attrs['transposeA']) return undefined;
  const b = inputs['b'] as ValueId;
  const weight = editor.producer(b);
  if (weight === undefined || !isFp8Projection(weight)) return undefined;
  return editor.value(b).shape.slice(-2).join() === String(weight.attrs['shape']) ? weight : undefined;
}

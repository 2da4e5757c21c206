import { type Graph, inputsOf, type Node, type ValueId } from './graph.ts';

/**
 * Fuses pairs of nodes if no other node reads the tensor between them. Each fusion saves a buffer and a pass over
 * memory. A convolution or matmul is fused with its bias and ReLU. Batch normalization is fused with its residual and
 * ReLU. The corresponding gradient nodes are fused too.
 */
export function fuse(graph: Graph): Graph {
  const fused = fuseOnce(fuseOnce(fuseOnce(graph, poolingGradient), bias), activation);
  return [normalizationGradient, residual, normalizationRelu, sharedGradient].reduce(fuseOnce, fused);
}

/**
 * Tries to fuse `node` with the node that produces one of its inputs. Returns undefined if the rule does not apply.
 * `producer(id)` returns undefined unless the value `id` has exactly one consumer.
 */
type FusionRule = (
  graph: Graph,
  node: Node,
  producer: (id: ValueId) => Node | undefined,
) => { fused: Node; replaced: Node } | undefined;

function fuseOnce(graph: Graph, rule: FusionRule): Graph {
  // Most rules apply to no node of a given model, and never ask for a producer.
  let soleProducers: readonly (Node | undefined)[] | undefined;
  const soleProducer = (id: ValueId) => (soleProducers ??= soleProducersOf(graph))[id];
  const removed = new Set<Node>();
  const nodes: Node[] = [];
  for (const node of graph.nodes) {
    const found = rule(graph, node, soleProducer);
    if (found !== undefined) removed.add(found.replaced);
    nodes.push(found?.fused ?? node);
  }
  if (removed.size === 0) return graph;
  return { ...graph, nodes: nodes.filter((node) => !removed.has(node)).map((node, id) => ({ ...node, id })) };
}

/**
 * Returns the producer of each value that has exactly one use, by id. Aliases, graph outputs, the loss and the
 * variables' gradients also count as uses.
 */
function soleProducersOf(graph: Graph): (Node | undefined)[] {
  const counts = new Uint32Array(graph.values.length);
  const read = (id: ValueId) => counts[id]!++;
  for (const node of graph.nodes) inputsOf(node).forEach(read);
  for (const value of graph.values) if (value.aliasOf !== undefined) read(value.aliasOf);
  graph.outputs.forEach(read);
  for (const variable of graph.variables) read(variable.localGradient);
  if (graph.loss !== undefined) read(graph.loss);
  const producers = Array<Node | undefined>(graph.values.length).fill(undefined);
  for (const node of graph.nodes) for (const id of node.outputs) if (counts[id] === 1) producers[id] = node;
  return producers;
}

const fusedKernel: Readonly<Record<string, string>> = { Conv2D: 'FusedConv2D', BatchMatMul: '_FusedMatMul' };

/** Conv2D or BatchMatMul, followed by Add of a bias. A sum that must be float32 stays apart from a bfloat16 matmul. */
const bias: FusionRule = (graph, node, soleProducer) => {
  if (node.kernel !== 'Add' || node.attrs['isFloat32']) return undefined;
  const a = node.inputs['a'] as ValueId;
  const b = node.inputs['b'] as ValueId;
  const replaced = soleProducer(a);
  const kernel = fusedKernel[replaced?.kernel ?? ''];
  if (replaced === undefined || kernel === undefined || !isBias(graph, a, b)) return undefined;
  const attrs = { ...replaced.attrs, activation: 'linear' };
  const layer = Math.max(node.layer, replaced.layer);
  return { replaced, fused: { ...node, kernel, inputs: { ...replaced.inputs, bias: b }, attrs, layer } };
};

function isBias(graph: Graph, sum: ValueId, addend: ValueId): boolean {
  const shape = graph.values[addend]?.shape ?? [];
  return shape.length === 1 && shape[0] === graph.values[sum]?.shape.at(-1);
}

/** Conv2D or BatchMatMul with its bias, followed by ReLU. */
const activation: FusionRule = (_graph, node, soleProducer) => {
  if (node.kernel !== 'Relu') return undefined;
  const replaced = soleProducer(node.inputs['x'] as ValueId);
  if (replaced === undefined || !Object.values(fusedKernel).includes(replaced.kernel)) return undefined;
  if (replaced.attrs['activation'] !== 'linear') return undefined;
  const { kernel, inputs } = replaced;
  return { replaced, fused: { ...node, kernel, inputs, attrs: { ...replaced.attrs, activation: 'relu' } } };
};

/**
 * Fuses a max pooling gradient with the gradient of the preceding ReLU. The ReLU zeroes a window's gradient only if the
 * window's maximum is 0, so the pooling gradient can apply that mask itself.
 */
const poolingGradient: FusionRule = (_graph, node, soleProducer) => {
  if (node.kernel !== 'ReluGrad' || node.attrs['limit'] !== undefined) return undefined;
  const replaced = soleProducer(node.inputs['dy'] as ValueId);
  if (replaced?.kernel !== 'MaxPoolGrad' || replaced.inputs['input'] !== node.inputs['y']) return undefined;
  return { replaced, fused: { ...node, kernel: 'MaxPoolReluGrad', inputs: replaced.inputs, attrs: replaced.attrs } };
};

/** Fuses a ReLU's gradient into the gradient of the batch normalization before that ReLU. `y` is the ReLU's output. */
const normalizationGradient: FusionRule = (graph, node, soleProducer) => {
  if (node.kernel !== 'BatchNormTrainingGrad' || node.inputs['y'] !== undefined) return undefined;
  const replaced = soleProducer(node.inputs['dy'] as ValueId);
  if (replaced?.kernel !== 'ReluGrad' || replaced.attrs['limit'] !== undefined) return undefined;
  const y = replaced.inputs['y'] as ValueId;
  const relu = graph.nodes.find(({ outputs }) => outputs[0] === y);
  const norm = graph.nodes.find(({ outputs }) => outputs[1] === node.inputs['mean']);
  if (relu?.kernel !== 'Relu' || norm === undefined || soleProducer(relu.inputs['x'] as ValueId) !== norm)
    return undefined;
  const inputs = { ...node.inputs, dy: replaced.inputs['dy'] as ValueId, beta: norm.inputs['beta'] as ValueId, y };
  return { replaced, fused: { ...node, inputs } };
};

/** Batch normalization, followed by Add of a tensor of the same shape. */
const residual: FusionRule = (graph, node, soleProducer) => {
  if (node.kernel !== 'Add') return undefined;
  const operands = [node.inputs['a'] as ValueId, node.inputs['b'] as ValueId];
  const normOutput = operands.find((id) => isPlainNorm(soleProducer(id), id));
  const other = operands.find((id) => id !== normOutput);
  if (normOutput === undefined || other === undefined || shapeOf(graph, normOutput) !== shapeOf(graph, other))
    return undefined;
  const replaced = soleProducer(normOutput) as Node;
  const outputs = [node.outputs[0] as ValueId, ...replaced.outputs.slice(1)];
  return { replaced, fused: { ...replaced, inputs: { ...replaced.inputs, residual: other }, outputs } };
};

function isPlainNorm(node: Node | undefined, output: ValueId): boolean {
  return node?.kernel === 'BatchNormTraining' && node.outputs[0] === output && node.inputs['residual'] === undefined;
}

const shapeOf = (graph: Graph, id: ValueId) => graph.values[id]?.shape.join();

/** Sum of two gradients, followed by a ReLU gradient. Occurs if the ReLU's output has two consumers. */
const sharedGradient: FusionRule = (_graph, node, soleProducer) => {
  if (node.kernel !== 'ReluGrad' || node.attrs['limit'] !== undefined) return undefined;
  const replaced = soleProducer(node.inputs['dy'] as ValueId);
  const tensors = replaced?.kernel === 'AddN' ? (replaced.inputs['tensors'] as readonly ValueId[]) : [];
  if (replaced === undefined || tensors.length !== 2) return undefined;
  const [dy, dy2] = tensors as [ValueId, ValueId];
  return { replaced, fused: { ...node, inputs: { ...node.inputs, dy, dy2 } } };
};

/** Batch normalization with an optional residual, followed by ReLU. */
const normalizationRelu: FusionRule = (graph, node, soleProducer) => {
  if (node.kernel !== 'Relu') return undefined;
  const replaced = soleProducer(node.inputs['x'] as ValueId);
  if (replaced?.kernel !== 'BatchNormTraining' || replaced.outputs[0] !== node.inputs['x']) return undefined;
  // Fusing discards the ReLU's input, so fuse only if the backward pass does not need that input. The input is not
  // needed if the normalization's gradient node reads the ReLU's output `y`. Nor is it needed if the normalization has
  // a residual, because a separate ReluGrad node then handles the ReLU.
  const isPlain = graph.nodes.some(({ inputs }) => inputs['mean'] === replaced.outputs[1] && inputs['y'] === undefined);
  if (isPlain && replaced.inputs['residual'] === undefined) return undefined;
  const outputs = [node.outputs[0] as ValueId, ...replaced.outputs.slice(1)];
  return { replaced, fused: { ...replaced, outputs, attrs: { ...replaced.attrs, activation: 'relu' } } };
};

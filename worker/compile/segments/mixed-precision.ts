import { type ElementType, elementTypes } from '../../engine/computation.ts';
import type { EngineSettings } from '../../engine/engine.ts';
import { isDequantizing } from '../../engine/quantized-matrix.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { batchFeeds, type Graph, inputsOf, type Node, rootOf, type Value, type ValueId } from '../../graph/graph.ts';
import { isContraction } from '../../graph/kernel-kinds.ts';
import { referenceName } from '../../graph/weight-names.ts';

/** Kernels that stay in float32, as in PyTorch's autocast. They are reductions or are sensitive to rounding errors. */
const float32Kernels = new Set([
  ...'Sum Mean Prod Cumsum Cumprod UnsortedSegmentSum ScatterNd BatchNormStatistics Softmax'.split(' '),
  ...'Square SquaredDifference Pow Exp Expm1 Log Log1p Reciprocal Rsqrt Softplus'.split(' '),
]);

/** For each listed kernel, the first N outputs are activations. Later outputs are statistics or weight gradients. */
const activationOutputs: Readonly<Record<string, number>> = {
  Attention: 1,
  AttentionGrad: 3,
  BatchNormTrainingGrad: 1,
};

/**
 * The element type of each value, by id. With bfloat16 (Micikevicius et al. 2018, "Mixed Precision Training"):
 *
 * - The model's matmuls and convolutions produce bf16, and activations computed from bf16 stay bf16. Unlike in
 *   PyTorch's autocast, the residual stream is bf16 too.
 * - Frozen matrices and filters are stored in bf16, since no small update has to be added to them. The `gathered`
 *   copies of sharded matrices are also bf16. Quantized weights keep the type f32, which preserves their bits.
 * - A matmul with the attribute `isFloat32` has f32 weights and results. MoE routers use this attribute, and so do
 *   the attention scores of decoding.
 * - An Add with that attribute has an f32 result. Recurrent layers use it for their states and time steps.
 * - Other weights, reductions, softmax and sums of weight gradients are f32.
 * - All ops between the model's last matmul or convolution and that op's gradient are f32. These ops include the loss.
 */
export function assignElementTypes(
  graph: Graph,
  precision: EngineSettings['precision'],
  gathered: ReadonlySet<ValueId>,
): ElementType[] {
  const types = graph.values.map(({ dtype }) => elementTypes[dtype]);
  for (const { value, preprocessing } of batchFeeds(graph)) if (preprocessing !== undefined) types[value] = 'ui8';
  if (precision !== 'bfloat16') return types;

  // DPO runs a frozen reference model beside the trained model. If the trained model's embeddings are float32, keep the
  // reference model's embeddings in float32 too. Otherwise the two models' logits would differ before any training.
  const exact = new Set(
    graph.variables.flatMap(({ name, value }) =>
      name.endsWith('/embeddings') && !gathered.has(value) ? referenceName(name) : [],
    ),
  );
  const ofRouters = new Set(
    graph.nodes
      .filter((node) => node.attrs['isFloat32'] && isContraction(node))
      .flatMap((node) => inputsOf(node).map((id) => rootOf(graph, id))),
  );
  const frozen = graph.constants.flatMap(({ value, weight }) =>
    weight === undefined || exact.has(weight) ? [] : value,
  );
  for (const value of [...frozen, ...gathered]) {
    if (isMatrix(graph.values[value]!) && !ofRouters.has(value)) types[value] = 'bf16';
  }
  const ofLoss = lossNodes(graph);
  const sizeOf = (id: ValueId) => elementsOf((graph.values[id] as Value).shape);
  const producesBf16 = (node: Node): boolean => {
    if (node.attrs['isFloat32']) return false;
    if (isModelContraction(node) || isDequantizing(node)) return true;
    const inputs = inputsOf(node);
    const largest = inputs.reduce((size, id) => Math.max(size, sizeOf(id)), 0);
    if (!inputs.some((id) => types[id] === 'bf16' && sizeOf(id) === largest)) return false;
    if (node.kernel === 'Reshape') return true;
    if (ofLoss.has(node) || float32Kernels.has(node.kernel)) return false;
    return node.role !== 'weightGradient' || !/^(Add|AddN|Multiply)$/.test(node.kernel);
  };
  for (const node of graph.nodes) {
    if (!producesBf16(node)) continue;
    const outputs = node.outputs.slice(0, activationOutputs[node.kernel]);
    for (const id of outputs) if (types[id] === 'f32') types[id] = 'bf16';
  }
  return types;
}

export function isMatrix({ shape, dtype }: Value): boolean {
  return dtype === 'float32' && shape.filter((size) => size > 1).length > 1;
}

/**
 * Whether a node converts bf16 inputs to float32 first. Loss nodes do, because losses such as SSIM subtract nearly
 * equal products, which bf16 turns into noise. The fused cross-entropy is exempt: it converts the logits internally.
 */
export function computesInFloat32({ isLoss, kernel, attrs }: Node): boolean {
  if (kernel === 'Add' && attrs['isFloat32']) return true;
  return isLoss === true && !/^(Reshape|SoftmaxCrossEntropy)/.test(kernel);
}

function isModelContraction(node: Node): boolean {
  return isContraction(node) && !node.isLoss;
}

/** The nodes of the loss. They run after the model's last matmul or convolution, and before that op's gradient. */
function lossNodes({ nodes }: Graph): Set<Node> {
  const found = new Set<Node>();
  const before = new Set<ValueId>();
  for (const node of nodes.filter(({ role }) => role === 'forward').reverse()) {
    if (isModelContraction(node) || node.outputs.some((id) => before.has(id)))
      for (const id of inputsOf(node)) before.add(id);
    else found.add(node);
  }
  const after = new Set<ValueId>();
  for (const node of nodes.filter(({ role }) => role !== 'forward')) {
    if (isModelContraction(node) || inputsOf(node).some((id) => after.has(id)))
      for (const id of node.outputs) after.add(id);
    else found.add(node);
  }
  return found;
}

import { add, compare, exp, log, mul, select, sub } from '../stablehlo/arithmetic.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import { einsum, type Precision } from '../stablehlo/dot.ts';
import { broadcast, reshape, sizeOf, stack, transpose } from '../stablehlo/movement.ts';
import { reduce, sum } from '../stablehlo/reduce.ts';
import { f32 } from '../stablehlo/types.ts';
import {
  type AttentionOperands,
  type BackwardOperands,
  cudnnAttention,
  cudnnAttentionGrad,
  cudnnProblem,
} from './cudnn-attention.ts';
import type { Context, Inputs, Lowerings } from './lowering.ts';
import { perRow, softmax, softmaxStatistics } from './softmax.ts';

type AttentionInputs = Inputs<'q' | 'k' | 'v', 'mask' | 'positions'>;
type AttentionAttrs = { causal: boolean; scale: number };

/** Finite, and a power of two so that cuDNN's online softmax rescales it without rounding. */
const maskedScore = -(2 ** 41);

/** Hides the keys before each query's document: [B, T] to [B, T, T]. Every query still sees its own key. */
function documentBias(positions: Tensor): Tensor {
  const { builder } = positions;
  const shape = [...positions.shape, sizeOf(positions, 1)];
  const distance = sub(builder.iota(shape, 1), builder.iota(shape, 2));
  const isVisible = compare(distance, '<=', broadcast(positions, shape, [0, 1]));
  return select(isVisible, 0, builder.constant(maskedScore, 'f32'));
}

/**
 * Turns the key mask into a bias. cuDNN's gradients are wrong for a query whose keys are all masked. Such a query is
 * left unmasked instead, and `zeroEmptyQueries` discards its output and its gradient.
 */
function applyMask({ q, k, v, mask, positions }: AttentionInputs, { causal, scale }: AttentionAttrs) {
  const operands: AttentionOperands = { q, k, v, causal, scale, bias: positions && documentBias(positions) };
  if (mask === undefined) return { operands, zeroEmptyQueries: (x: Tensor) => x };
  const { builder } = q;
  const firstKey = reduce('min', select(mask, builder.iota(mask.shape, 1), Infinity), [1]);
  const lastKey = causal ? builder.iota([sizeOf(q, 1)], 0) : sizeOf(k, 1) - 1;
  const hasKeys = compare(stack([firstKey], 1), '<=', lastKey);
  const keyBias = select(mask, 0, builder.constant(maskedScore, 'f32'));
  return {
    operands: { ...operands, bias: select(stack([hasKeys], 2), stack([keyBias], 1), 0) },
    zeroEmptyQueries: (x: Tensor) => select(broadcast(hasKeys, x.shape, [0, 1]), x, 0),
  };
}

function usesCudnn(inputs: AttentionInputs, context: Context): boolean {
  if (context.platform !== 'cuda') return false;
  const problem = cudnnProblem(inputs, context);
  if (problem !== undefined) {
    context.note(`attention falls back from cuDNN's fused kernel to ops that take more time and memory: ${problem}`);
  }
  return problem === undefined;
}

/** Splits the query heads by key head: [B, T, H, D] to [B, T, Hkv, G, D]. */
function groupHeads(x: Tensor, k: Tensor): Tensor {
  return reshape(x, x.shape.toSpliced(2, 1, sizeOf(k, 2), sizeOf(x, 2) / sizeOf(k, 2)));
}

/** Float32 of shape [B, Hkv, G, T, S]. */
function scoresOf({ q, k, bias, causal, scale }: AttentionOperands, precision: Precision): Tensor {
  const scaled = mul(einsum('bthgd,bshd->bhgts', groupHeads(q, k), k, precision, 'f32'), scale);
  const { builder, shape } = scaled;
  const scores = bias === undefined ? scaled : add(scaled, broadcast(bias, shape, [0, 3, 4]));
  return causal ? select(compare(builder.iota(shape, 4), '<=', builder.iota(shape, 3)), scores, maskedScore) : scores;
}

function plainAttention(operands: AttentionOperands, precision: Precision): Tensor[] {
  const { q, v } = operands;
  const scores = scoresOf(operands, precision);
  const [maximum, total] = softmaxStatistics(scores);
  const y = einsum('bhgts,bshd->bthgd', softmax(scores), v, precision);
  return [reshape(y, q.shape), reshape(add(maximum, log(total)), [sizeOf(q, 0), sizeOf(q, 2), sizeOf(q, 1)])];
}

/** Recomputes the probabilities from logSumExp, as in FlashAttention-2 (Dao, 2023). */
function plainAttentionGrad(operands: AttentionOperands, backward: BackwardOperands, precision: Precision): Tensor[] {
  const { q, k, v, scale } = operands;
  const dy = groupHeads(backward.dy, k);
  const scores = scoresOf(operands, precision);
  const probabilities = exp(sub(scores, perRow(reshape(backward.logSumExp, scores.shape.slice(0, -1)), scores)));
  const dProbabilities = einsum('bthgd,bshd->bhgts', dy, v, precision, 'f32');
  const delta = transpose(sum(mul(f32(dy), groupHeads(backward.y, k)), [4]), [0, 2, 3, 1]);
  const dScores = mul(mul(probabilities, sub(dProbabilities, perRow(delta, scores))), scale);
  return [
    reshape(einsum('bhgts,bshd->bthgd', dScores, k, precision), q.shape),
    einsum('bhgts,bthgd->bshd', dScores, groupHeads(q, k), precision),
    einsum('bhgts,bthgd->bshd', probabilities, dy, precision),
  ];
}

/** Scaled dot-product attention (Vaswani et al., 2017). `mask` is [B, S] and true for the keys to attend to. */
function attention(inputs: AttentionInputs, attrs: AttentionAttrs, context: Context): Tensor[] {
  const { operands, zeroEmptyQueries } = applyMask(inputs, attrs);
  const outputs = usesCudnn(inputs, context) ? cudnnAttention(operands) : plainAttention(operands, context.precision);
  return outputs.with(0, zeroEmptyQueries(outputs[0] as Tensor));
}

function attentionGrad(inputs: AttentionInputs & BackwardOperands, attrs: AttentionAttrs, context: Context): Tensor[] {
  const { operands, zeroEmptyQueries } = applyMask(inputs, attrs);
  const backward = { ...inputs, dy: zeroEmptyQueries(inputs.dy) };
  if (usesCudnn(inputs, context)) return cudnnAttentionGrad(operands, backward, context);
  return plainAttentionGrad(operands, backward, context.precision);
}

export const attentions: Lowerings = { Attention: attention, AttentionGrad: attentionGrad };

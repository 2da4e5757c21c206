import { type AttentionChoice, attendsInTiles, attentionFallback, chooseAttention } from '../../../attention-choice.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import {
  add,
  and,
  broadcast,
  compare,
  einsum,
  exp,
  log,
  max,
  mul,
  type Precision,
  reduce,
  reshape,
  select,
  sizeOf,
  stack,
  sub,
  sum,
  transpose,
} from '../stablehlo/ops.ts';
import { f32 } from '../stablehlo/types.ts';
import { overSamples } from './attention-samples.ts';
import { type TileOperands, tiledAttention, tiledAttentionGrad } from './attention-tiles.ts';
import {
  type AttentionOperands,
  type BackwardOperands,
  cudnnAttention,
  cudnnAttentionGrad,
} from './cudnn-attention.ts';
import type { Context, Inputs, Lowerings } from './lowering.ts';
import { PackedDocuments } from './packed-documents.ts';
import { perRow, softmax, softmaxStatistics } from './softmax.ts';

/**
 * If `firstQuery` is set, `q` and `positions` are a block of a sequence, which begins at that index. If such a block is
 * packed and not causal, `keyPositions` has the positions of the whole sequence.
 */
type AttentionInputs = Inputs<'q' | 'k' | 'v', 'mask' | 'positions' | 'sinks' | 'firstQuery' | 'keyPositions'>;
type AttentionAttrs = { causal: boolean; scale: number; window?: number; maxDocuments?: number };

/** The score of a masked key, used instead of -Infinity. It is a power of two, so cuDNN scales it without rounding. */
const maskedScore = -(2 ** 41);

/** The query index minus the key index. The last two axes of `shape` are the queries and the keys. */
function distances({ builder }: Tensor, shape: readonly number[]): Tensor {
  return sub(builder.iota(shape, shape.length - 2), builder.iota(shape, shape.length - 1));
}

/**
 * Builds an attention bias [B, T, T] that hides the other documents in a packed sequence, or only the earlier ones if a
 * causal mask hides the rest. `positions` is [B, T].
 */
function documentBias(positions: Tensor, causal: boolean): Tensor {
  const shape = [...positions.shape, sizeOf(positions, 1)];
  const distance = distances(positions, shape);
  const ofQueries = broadcast(positions, shape, [0, 1]);
  const isVisible = causal
    ? compare(distance, '<=', ofQueries)
    : compare(distance, '==', sub(ofQueries, broadcast(positions, shape, [0, 2])));
  return select(isVisible, 0, positions.builder.constant(maskedScore, 'f32'));
}

/** Whether each query of a block attends to each key. The result is [B, T, S]. */
function visibleInBlock(inputs: AttentionInputs, { causal, window }: AttentionAttrs, firstQuery: Tensor): Tensor {
  const { q, k, mask, positions, keyPositions } = inputs;
  const shape = [sizeOf(q, 0), sizeOf(q, 1), sizeOf(k, 1)];
  const distance = add(distances(q, shape), firstQuery);
  const isUnmasked = () => {
    if (mask !== undefined) return broadcast(mask, shape, [0, 2]);
    const ofQueries = broadcast(positions!, shape, [0, 1]);
    if (causal) return compare(distance, '<=', ofQueries);
    return compare(distance, '==', sub(ofQueries, broadcast(keyPositions!, shape, [0, 2])));
  };
  const isVisible = causal ? and(isUnmasked(), compare(distance, '>=', 0)) : isUnmasked();
  return window === undefined ? isVisible : and(isVisible, compare(distance, '<', window));
}

/** cuDNN's causal mask and sliding window begin at query 0, so for a block of queries the bias applies both. */
function withBiasOfBlock(operands: AttentionOperands, bias: Tensor): AttentionOperands {
  return { ...operands, bias, causal: false, window: undefined };
}

/** Adds an attention bias. cuDNN cannot combine a bias with a sliding window, so the bias also applies the window. */
function withBias(operands: AttentionOperands, bias: Tensor): AttentionOperands {
  const { q, k, window } = operands;
  if (window === undefined) return { ...operands, bias };
  const isInWindow = compare(distances(q, [sizeOf(q, 0), sizeOf(q, 1), sizeOf(k, 1)]), '<', window);
  return { ...operands, bias: select(isInWindow, bias, maskedScore), window: undefined };
}

/** Whether each query has at least one unmasked key. The result broadcasts to [B, T]. */
function hasVisibleKeys({ q, k, causal, window }: AttentionOperands, mask: Tensor): Tensor {
  const { builder } = q;
  if (window === undefined) {
    const firstKey = reduce('min', select(mask, builder.iota(mask.shape, 1), Infinity), [1]);
    return compare(stack([firstKey], 1), '<=', causal ? builder.iota([sizeOf(q, 1)], 0) : sizeOf(k, 1) - 1);
  }
  const distance = distances(q, [sizeOf(q, 0), sizeOf(q, 1), sizeOf(k, 1)]);
  const toPastKeys = select(compare(distance, '>=', 0), distance, Infinity);
  return compare(reduce('min', select(stack([mask], 1), toPastKeys, Infinity), [2]), '<', window);
}

/**
 * Turns the key mask into a bias. If all keys of a query are masked, cuDNN computes wrong gradients. That query is
 * therefore left unmasked, and `zeroEmptyQueries` zeroes its output and its gradient.
 */
function applyMask(inputs: AttentionInputs, attrs: AttentionAttrs, choice: AttentionChoice) {
  const { q, k, v, mask, positions, firstQuery } = inputs;
  const { causal, scale, window, maxDocuments } = attrs;
  const unmasked: AttentionOperands = { q, k, v, causal, scale, window, bias: undefined };
  const biasOf = (isVisible: Tensor) => select(isVisible, 0, q.builder.constant(maskedScore, 'f32'));
  const inBlock = firstQuery && visibleInBlock(inputs, attrs, firstQuery);
  if (mask === undefined) {
    const zeroEmptyQueries = (x: Tensor) => x;
    if (positions === undefined) return { operands: unmasked, zeroEmptyQueries };
    if (inBlock) return { operands: withBiasOfBlock(unmasked, biasOf(inBlock)), zeroEmptyQueries };
    if (choice.kernel === 'cudnn' && choice.masking === 'offsets')
      return { operands: { ...unmasked, documents: new PackedDocuments(positions, maxDocuments!) }, zeroEmptyQueries };
    return { operands: withBias(unmasked, documentBias(positions, causal)), zeroEmptyQueries };
  }
  const keyBias = inBlock ? biasOf(inBlock) : stack([biasOf(mask)], 1);
  const hasKeys = inBlock ? compare(reduce('max', keyBias, [2]), '==', 0) : hasVisibleKeys(unmasked, mask);
  const bias = select(stack([hasKeys], 2), keyBias, 0);
  return {
    operands: inBlock ? withBiasOfBlock(unmasked, bias) : withBias(unmasked, bias),
    zeroEmptyQueries: (x: Tensor) => select(broadcast(hasKeys, x.shape, [0, 1]), x, 0),
  };
}

function choose(inputs: AttentionInputs, attrs: AttentionAttrs, context: Context): AttentionChoice {
  if (context.platform !== 'cuda') return { kernel: 'plain', reason: 'it needs a GPU' };
  const choice = chooseAttention(inputs, attrs, context);
  if (choice.kernel === 'plain') context.note(`${attentionFallback}: ${choice.reason}`);
  return choice;
}

/** Groups the query heads that share a key head, G per group: [B, T, H, D] becomes [B, T, Hkv, G, D]. */
function groupHeads(x: Tensor, k: Tensor): Tensor {
  return reshape(x, x.shape.toSpliced(2, 1, sizeOf(k, 2), sizeOf(x, 2) / sizeOf(k, 2)));
}

/**
 * Like {@link groupHeads}, but returns [B, Hkv, G, T, D]. A matmul with this operand has its axes in the order of the
 * scores, so XLA need not transpose those, which are much larger.
 */
function headsFirst(x: Tensor, k: Tensor): Tensor {
  return transpose(groupHeads(x, k), [0, 2, 3, 1, 4]);
}

/** Returns the masked attention scores in float32, with the shape [B, Hkv, G, T, S] for T queries and S keys. */
function scoresOf({ q, k, bias, causal, window, scale }: AttentionOperands, precision: Precision): Tensor {
  const scaled = mul(einsum('bhgtd,bshd->bhgts', headsFirst(q, k), k, precision, 'f32'), scale);
  const { shape } = scaled;
  const scores = bias === undefined ? scaled : add(scaled, broadcast(bias, shape, [0, 3, 4]));
  if (!causal) return scores;
  const distance = distances(q, shape);
  const past = select(compare(distance, '>=', 0), scores, maskedScore);
  return window === undefined ? past : select(compare(distance, '<', window), past, maskedScore);
}

function plainAttention(operands: AttentionOperands, precision: Precision): Tensor[] {
  const { q, v } = operands;
  const scores = scoresOf(operands, precision);
  const [maximum, total] = softmaxStatistics(scores);
  const y = einsum('bhgts,bshd->bthgd', softmax(scores), v, precision);
  return [reshape(y, q.shape), reshape(add(maximum, log(total)), [sizeOf(q, 0), sizeOf(q, 2), sizeOf(q, 1)])];
}

/** The backward pass without cuDNN. Recomputes the probabilities from logSumExp, as in FlashAttention-2 (Dao, 2023). */
function plainAttentionGrad(operands: AttentionOperands, backward: BackwardOperands, precision: Precision): Tensor[] {
  const { q, k, v, scale } = operands;
  const dy = headsFirst(backward.dy, k);
  const scores = scoresOf(operands, precision);
  const probabilities = exp(sub(scores, perRow(reshape(backward.logSumExp, scores.shape.slice(0, -1)), scores)));
  const dProbabilities = einsum('bhgtd,bshd->bhgts', dy, v, precision, 'f32');
  const delta = transpose(sum(groupHeads(mul(f32(backward.dy), backward.y), k), [4]), [0, 2, 3, 1]);
  const dScores = mul(mul(probabilities, sub(dProbabilities, perRow(delta, scores))), scale);
  return [
    reshape(einsum('bhgts,bshd->bthgd', dScores, k, precision), q.shape),
    einsum('bhgtd,bhgts->bshd', headsFirst(q, k), dScores, precision),
    einsum('bhgtd,bhgts->bshd', dy, probabilities, precision),
  ];
}

/**
 * Adjusts the attention output and logSumExp for attention sinks. A sink is one extra logit per head that only enlarges
 * the softmax's denominator. The backward pass needs no change: given the adjusted output and logSumExp, it computes
 * the exact gradients of q, k and v.
 */
function withSinks([y, logSumExp]: [Tensor, Tensor], sinks: Tensor): Tensor[] {
  const ofQueries = broadcast(f32(sinks), logSumExp.shape, [1]);
  const larger = max(logSumExp, ofQueries);
  const total = add(larger, log(add(exp(sub(logSumExp, larger)), exp(sub(ofQueries, larger)))));
  const shareOfKeys = transpose(exp(sub(logSumExp, total)), [0, 2, 1]);
  return [mul(f32(y), broadcast(shareOfKeys, y.shape, [0, 1, 2])), total];
}

/** The gradient of the attention sinks: the sum of −p · (dy · y) over all queries. p is the sink's probability. */
function sinksGrad(sinks: Tensor, { y, dy, logSumExp }: BackwardOperands): Tensor {
  const probabilities = exp(sub(broadcast(f32(sinks), logSumExp.shape, [1]), logSumExp));
  const delta = transpose(sum(mul(f32(dy), f32(y)), [3]), [0, 2, 1]);
  return mul(sum(mul(probabilities, delta), [0, 2]), -1);
}

function runsInTiles(
  inputs: AttentionInputs,
  { causal }: AttentionAttrs,
  context: Context,
): inputs is AttentionInputs & Inputs<'positions'> {
  return context.platform !== 'cuda' && attendsInTiles(inputs, causal);
}

function ofTile({ isVisible, ...tile }: TileOperands, { scale }: AttentionAttrs): AttentionOperands {
  const bias = select(isVisible, 0, isVisible.builder.constant(maskedScore, 'f32'));
  return { ...tile, bias, scale, causal: false, window: undefined };
}

/** Scaled dot-product attention (Vaswani et al., 2017). `mask` is [B, S] and true for the keys to attend to. */
function attention(inputs: AttentionInputs, attrs: AttentionAttrs, context: Context): Tensor[] {
  if (runsInTiles(inputs, attrs, context))
    return tiledAttention(inputs, (tile) => plainAttention(ofTile(tile, attrs), context.precision));
  const choice = choose(inputs, attrs, context);
  const { operands, zeroEmptyQueries } = applyMask(inputs, attrs, choice);
  const { q } = operands;
  const shapes = [q.shape, [sizeOf(q, 0), sizeOf(q, 2), sizeOf(q, 1)]];
  const ofKeys =
    choice.kernel === 'cudnn'
      ? cudnnAttention(operands)
      : overSamples(operands, shapes, context, (samples) => plainAttention(samples, context.precision));
  const outputs = inputs.sinks === undefined ? ofKeys : withSinks(ofKeys as [Tensor, Tensor], inputs.sinks);
  return outputs.with(0, zeroEmptyQueries(outputs[0] as Tensor));
}

function attentionGrad(inputs: AttentionInputs & BackwardOperands, attrs: AttentionAttrs, context: Context): Tensor[] {
  if (runsInTiles(inputs, attrs, context))
    return tiledAttentionGrad(inputs, inputs, (tile, backward) =>
      plainAttentionGrad(ofTile(tile, attrs), backward, context.precision),
    );
  const choice = choose(inputs, attrs, context);
  const { operands, zeroEmptyQueries } = applyMask(inputs, attrs, choice);
  const backward = { ...inputs, dy: zeroEmptyQueries(inputs.dy) };
  const ofSinks = inputs.sinks === undefined ? [] : [sinksGrad(inputs.sinks, backward)];
  if (choice.kernel === 'cudnn') return [...cudnnAttentionGrad(operands, backward, context), ...ofSinks];
  const shapes = [inputs.q, inputs.k, inputs.v].map(({ shape }) => shape);
  const gradients = overSamples(operands, shapes, context, (samples, ofSamples) => {
    const { y, dy, logSumExp } = backward;
    const ofOutputs = { y: ofSamples(y), dy: ofSamples(dy), logSumExp: ofSamples(logSumExp) };
    return plainAttentionGrad(samples, ofOutputs, context.precision);
  });
  return [...gradients, ...ofSinks];
}

export const attentions: Lowerings = { Attention: attention, AttentionGrad: attentionGrad };

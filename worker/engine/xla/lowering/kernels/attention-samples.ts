import { attendsBySample } from '../../../attention-choice.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import { dynamicRow, forLoopOfAll, withDynamicRow } from '../stablehlo/control.ts';
import { type Shape, sizeOf, stack } from '../stablehlo/ops.ts';
import { f32 } from '../stablehlo/types.ts';
import type { AttentionOperands } from './cudnn-attention.ts';
import type { Context } from './lowering.ts';

/** Returns the part of a tensor that belongs to the current samples. Its first axis is the batch, or has the size 1. */
type OfSamples = (x: Tensor) => Tensor;

/**
 * Runs `attend` on the whole batch, or on one sample after another if {@link attendsBySample} says so.
 * @param shapes those of the results for the whole batch
 */
export function overSamples(
  operands: AttentionOperands,
  shapes: readonly Shape[],
  { platform, builder }: Context,
  attend: (operands: AttentionOperands, ofSamples: OfSamples) => Tensor[],
): Tensor[] {
  const { q, k, v, bias } = operands;
  if (platform !== 'cpu' || !attendsBySample(operands)) return attend(operands, (x) => x);
  const zeros = shapes.map((shape) => builder.constant(0, 'f32', shape));
  return forLoopOfAll(builder.constant(sizeOf(q, 0), 'i32'), zeros, (index, soFar, inner) => {
    const ofSample: OfSamples = (x) => (sizeOf(x, 0) === 1 ? inner(x) : stack([dynamicRow(inner(x), index)], 0));
    const sample = { ...operands, q: ofSample(q), k: ofSample(k), v: ofSample(v), bias: bias && ofSample(bias) };
    return attend(sample, ofSample).map((result, at) => withDynamicRow(soFar[at]!, index, f32(result)));
  });
}

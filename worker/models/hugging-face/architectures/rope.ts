import { isObject } from '@hayate/crds/object-meta.ts';
import { z } from 'zod';
import type { Rotary } from '../../../layers/rotary.ts';
import { positive, size } from './architecture.ts';

/** The fraction of an attention head's features that the rotary embedding rotates. */
export const rotaryShare = positive.max(1);

const common = {
  rope_theta: positive.optional(),
  original_max_position_embeddings: size.optional(),
  partial_rotary_factor: rotaryShare.optional(),
  llama_4_scaling_beta: z.number().min(0).optional(),
};
const scaled = { ...common, factor: positive };
const factors = z.array(positive).max(2048);

/**
 * Keys of `rope_parameters` that are ignored. The transformers library never reads `max_position_embeddings` from
 * there. The `mrope_*` keys configure multimodal RoPE, which text does not need.
 */
const unused = /^(max_position_embeddings|mrope_section|mrope_interleaved)$/;

/** Renames `type`, which older config files use, to `rope_type`. If a file has both keys, `rope_type` wins. */
function withRopeType(given: unknown): unknown {
  if (!isObject(given)) return given;
  const entries = Object.entries(given).filter(([key, value]) => value !== null && !unused.test(key));
  const { type = 'default', ...rest } = Object.fromEntries(entries);
  return { rope_type: type, ...rest };
}

/** `rope_parameters` of config.json, or `rope_scaling` before transformers 5. */
export const extendedRopeParameters = z.preprocess(
  withRopeType,
  z.discriminatedUnion('rope_type', [
    z.strictObject({ rope_type: z.literal('default'), ...common }),
    z.strictObject({ rope_type: z.literal('linear'), ...scaled }),
    z.strictObject({ rope_type: z.literal('proportional'), ...common, factor: positive.default(1) }),
    z.strictObject({
      rope_type: z.literal('llama3'),
      ...scaled,
      low_freq_factor: positive,
      high_freq_factor: positive,
    }),
    z.strictObject({
      rope_type: z.literal('yarn'),
      ...scaled,
      attention_factor: positive.optional(),
      mscale: z.number().optional(),
      mscale_all_dim: z.number().optional(),
      beta_fast: positive.default(32),
      beta_slow: positive.default(1),
      truncate: z.boolean().default(true),
    }),
    z.strictObject({
      rope_type: z.literal('longrope'),
      ...common,
      factor: positive.optional(),
      attention_factor: positive.optional(),
      short_factor: factors,
      long_factor: factors,
    }),
  ]),
);

/** The parameters of rotary embeddings. `rope_theta` defaults to 10,000. */
export type RopeParameters = z.output<typeof extendedRopeParameters>;

/** The rotary parameters for model types without `partial_rotary_factor` and `llama_4_scaling_beta`. */
export const ropeParameters = extendedRopeParameters.refine(
  ({ partial_rotary_factor: share = 1, llama_4_scaling_beta: beta = 0 }) => share === 1 && beta === 0,
  'this model_type has no partial_rotary_factor or llama_4_scaling_beta',
);

/** YaRN multiplies queries and keys by this gain. `slope` is `mscale` or `mscale_all_dim`. */
export const yarnGain = (factor: number, slope: number) => 1 + 0.1 * slope * Math.log(Math.max(1, factor));

/** `maxLength` is `max_position_embeddings`, and `length` is the sequence length of the samples. */
type Sizes = Record<'headDim' | 'maxLength' | 'length', number>;

/** Computes the rotary frequencies. Most RoPE types replace each frequency f by a value between f / `factor` and f. */
export function rotaryOf(parameters: RopeParameters, { headDim, maxLength, length }: Sizes): Rotary {
  const { rope_theta = 10_000, original_max_position_embeddings: pretrained = maxLength } = parameters;
  const features = Math.floor(headDim * (parameters.partial_rotary_factor ?? 1));
  const frequencies = Array.from(
    { length: Math.ceil(features / 2) },
    (_, pair) => rope_theta ** ((-2 * pair) / features),
  );
  const scale = (factor: number, shareOf: (frequency: number, pair: number) => number) =>
    frequencies.map((frequency, pair) => {
      const share = Math.min(1, Math.max(0, shareOf(frequency, pair)));
      return frequency * (1 - share + share / factor);
    });
  switch (parameters.rope_type) {
    case 'default':
      return { frequencies };
    case 'linear':
      return { frequencies: scale(parameters.factor, () => 1) };
    // Features are paired as in the default type, but the pairs with the lowest frequencies are not rotated.
    case 'proportional': {
      const frequencyOf = (pair: number) => (2 * pair + 1 < features ? rope_theta ** ((-2 * pair) / headDim) : 0);
      return { frequencies: Array.from({ length: headDim / 2 }, (_, pair) => frequencyOf(pair) / parameters.factor) };
    }
    case 'llama3': {
      const { factor, low_freq_factor: low, high_freq_factor: high } = parameters;
      const shareOf = (frequency: number) => (high - (pretrained * frequency) / (2 * Math.PI)) / (high - low);
      return { frequencies: scale(factor, shareOf) };
    }
    // YaRN (Peng et al., 2023). A feature pair keeps its frequency if it turns more than beta_fast times over the
    // pretrained context. If it turns fewer than beta_slow times, its frequency is divided by `factor`.
    case 'yarn': {
      const { factor, beta_fast, beta_slow, truncate, mscale, mscale_all_dim } = parameters;
      const pairWith = (turns: number) =>
        (features * Math.log(pretrained / (2 * Math.PI * turns))) / (2 * Math.log(rope_theta));
      const fast = pairWith(beta_fast);
      const slow = pairWith(beta_slow);
      const first = Math.max(0, truncate ? Math.floor(fast) : fast);
      const last = Math.min(features - 1, truncate ? Math.ceil(slow) : slow);
      const gain = (slope: number) => yarnGain(factor, slope);
      return {
        frequencies: scale(factor, (_, pair) => (pair - first) / (last - first || 0.001)),
        scale:
          parameters.attention_factor ?? (mscale && mscale_all_dim ? gain(mscale) / gain(mscale_all_dim) : gain(1)),
      };
    }
    // LongRoPE (Ding et al., 2024). transformers uses the long factors for a row of more than `pretrained` tokens. In a
    // packed sample, such a row has at least `pretrained` positions, because its last token is only a label.
    case 'longrope': {
      const { factor = maxLength / pretrained, short_factor, long_factor } = parameters;
      const dividedBy = (divisors: readonly number[]) => {
        if (divisors.length === frequencies.length) return frequencies.map((each, pair) => each / divisors[pair]!);
        throw new TypeError(`config.json needs ${frequencies.length} LongRoPE factors, but has ${divisors.length}`);
      };
      const short = { frequencies: dividedBy(short_factor) };
      return {
        ...(length > pretrained
          ? { frequencies: dividedBy(long_factor), short: { ...short, below: pretrained } }
          : short),
        scale: parameters.attention_factor ?? Math.sqrt(1 + Math.log(Math.max(1, factor)) / Math.log(pretrained)),
      };
    }
  }
}

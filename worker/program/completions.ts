import type { LayersModel, Tf } from '../engine/tf.ts';
import type { Tokenizer } from './tokenizer.ts';

/**
 * Sample completions for the training report, like `generate(do_sample=False)` of transformers for PyTorch.
 * @example
 * const { build, tokenizer } = await fromPretrained('openai-community/gpt2');
 * const model: CompletionOptions['model'] = (tf, sequenceLength) => build(tf, { sequenceLength });
 * const completions = (): CompletionOptions => ({ model, tokenizer, prompts: ['Once upon'], maxNewTokens: 24 });
 */
export interface CompletionOptions {
  /** Builds the program's causal language model for fewer tokens. Its weights must have the same names and shapes. */
  model: (tf: Tf, sequenceLength: number) => LayersModel | Promise<LayersModel>;
  /** A completion ends at the tokenizer's `eosTokenId` or at one of its `stopTokenIds`. */
  tokenizer: Tokenizer;
  /** The texts to complete. A prompt that is longer than a training sequence loses its first tokens. */
  prompts: readonly string[];
  /**
   * The most tokens to generate per prompt. Rank 0 decodes all prompts together with a key-value cache. If the model
   * has a custom, recurrent or convolutional layer, each token of each prompt takes a whole forward pass instead.
   */
  maxNewTokens: number;
}

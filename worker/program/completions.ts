import type { LayersModel, Tf } from '../engine/tf.ts';
import type { Tokenizer } from './tokenizer.ts';

/**
 * Options for the example completions in the training report. Decoding is greedy, like `generate(do_sample=False)` in
 * transformers for PyTorch.
 * @example
 * const { build, tokenizer } = await fromPretrained('openai-community/gpt2');
 * const model: CompletionOptions['model'] = (tf, sequenceLength) => build(tf, { sequenceLength });
 * const completions = (): CompletionOptions => ({ model, tokenizer, prompts: ['Once upon'], maxNewTokens: 24 });
 */
export interface CompletionOptions {
  /** Builds the model for `sequenceLength` tokens. Its weight names and shapes must match the trained model. */
  model: (tf: Tf, sequenceLength: number) => LayersModel | Promise<LayersModel>;
  /** A completion ends at the tokenizer's `eosTokenId` or at one of its `stopTokenIds`. */
  tokenizer: Tokenizer;
  /** The texts to complete. A prompt that is longer than a training sequence loses its first tokens. */
  prompts: readonly string[];
  /**
   * The maximum number of tokens to generate per prompt. Rank 0 decodes all prompts together with a key-value cache. If
   * the model has a custom, recurrent or convolutional layer, each token of each prompt takes a whole forward pass.
   */
  maxNewTokens: number;
}

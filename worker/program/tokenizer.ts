export interface Tokenizer {
  /** The path or URL of tokenizer.json. */
  location: string;
  /** The largest token id plus one: the `inputDim` of an embedding. */
  vocabSize: number;
  /** The id of the end-of-sequence token. Set by `fromPretrained`. */
  eosTokenId?: number;
  /** The id that a decoder's classifier takes for padding. Set by `fromPretrained`. */
  padTokenId?: number;
  /** All tokens that end a completion, as in generation_config.json. Set by `fromPretrained`. */
  stopTokenIds?: readonly number[];
  /** The Jinja source of the chat template. Set by `fromPretrained` if the model has a template. */
  chatTemplate?: string;
  /**
   * The markers that ended an answer in the option `chatTemplate`, but that the tokenizer lacks. `replacement` is the
   * EOS token if that has replaced the marker in the template. Set by `fromPretrained`.
   */
  missingEndMarkers?: readonly { marker: string; replacement?: string }[];
  /** The longest sequence that the model takes, in tokens. Set by `fromPretrained`. */
  contextLength?: number;
  /** For a model with LongRoPE, the longest sequence that gets the short factors. Set by `fromPretrained`. */
  shortContextLength?: number;
  /** Variables of the chat template, such as `bos_token`. Set by `fromPretrained`. */
  specialTokens?: Readonly<Record<string, string>>;
  /** Converts text to token ids. By default, adds special tokens such as BOS. Never truncates or pads. */
  encode(text: string, options?: { addSpecialTokens?: boolean }): number[];
  /** Converts token ids back to text. */
  decode(ids: Iterable<number>): string;
  /** Throws if the token is not in the vocabulary. */
  tokenToId(token: string): number;
}

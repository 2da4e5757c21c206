import { isObject } from '@hayate/crds/object-meta.ts';

/*
 * transformers 5 does not use tokenizer.json unchanged. Most tokenizer classes take only the vocabulary and the
 * post-processor from that file, and build the other steps themselves. All classes add the tokens in
 * tokenizer_config.json.
 */

type Json = Readonly<Record<string, unknown>>;

export interface AddedToken {
  content: string;
  special?: boolean;
  normalized?: boolean;
  lstrip?: boolean;
  rstrip?: boolean;
  single_word?: boolean;
}

export interface TokenizerJson {
  model: {
    type?: string;
    vocab: Record<string, number> | [token: string, score: number][];
    byte_fallback?: boolean;
    unk_token?: string | null;
    unk_id?: number;
    dropout?: number | null;
  };
  added_tokens: (AddedToken & { id: number })[];
  normalizer?: Json | null;
  pre_tokenizer?: Json | null;
  post_processor?: Json | null;
  decoder?: Json | null;
  truncation?: Json | null;
  padding?: Json | null;
}

export interface TokenizerConfig {
  /** The class that `AutoTokenizer` chooses, without the suffix `Fast`. */
  className: string;
  /** The contents of tokenizer_config.json. */
  settings: Json;
  /** The contents of added_tokens.json. transformers reads it only if `settings` has no `added_tokens_decoder`. */
  legacyTokens: Json;
  /** Whether the model is an encoder, such as BERT. The result of an encoder depends on how its input is padded. */
  isEncoder: boolean;
}

interface TokenizerClass {
  /** Whether this tokenizer class can use the vocabulary of `json`. If not, the pipeline in tokenizer.json is kept. */
  suits: (json: TokenizerJson) => boolean;
  tokens: Readonly<Record<string, string>>;
  steps: (settings: Json) => Omit<TokenizerJson, 'model' | 'added_tokens'>;
}

const sequence = (...pretokenizers: unknown[]) => ({ type: 'Sequence', pretokenizers });
const split = (Regex: string) => ({ type: 'Split', pattern: { Regex }, behavior: 'Isolated', invert: false });
const replace = (from: string, content: string) => ({ type: 'Replace', pattern: { String: from }, content });
const byteLevel = ({ add_prefix_space }: Json, use_regex: boolean) => ({
  type: 'ByteLevel',
  add_prefix_space: add_prefix_space === true,
  use_regex,
});
const isByteLevel = ({ decoder }: TokenizerJson) => decoder?.['type'] === 'ByteLevel';
const hasByteFallback = ({ model }: TokenizerJson) => model.byte_fallback === true;
const pieceDecoders = [replace('▁', ' '), { type: 'ByteFallback' }, { type: 'Fuse' }];
const endOfText = '<|endoftext|>';

/** @param letters the Unicode character classes that make up a word */
function qwen(letters: string): TokenizerClass {
  const words = String.raw`(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?[${letters}]+`;
  const pattern = String.raw`${words}|\p{N}| ?[^\s${letters}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+`;
  return {
    suits: isByteLevel,
    tokens: { eos_token: endOfText, unk_token: endOfText, pad_token: endOfText },
    steps: (settings) => ({
      normalizer: { type: 'NFC' },
      pre_tokenizer: sequence(split(pattern), byteLevel(settings, false)),
    }),
  };
}

const robertaTokens = {
  bos_token: '<s>',
  eos_token: '</s>',
  sep_token: '</s>',
  cls_token: '<s>',
  unk_token: '<unk>',
  pad_token: '<pad>',
  mask_token: '<mask>',
};

const robertaProcessing = (first: unknown, last: unknown) => ({
  type: 'RobertaProcessing',
  cls: [tokenOf(first)?.content],
  sep: [tokenOf(last)?.content],
});

const classes = new Map(
  Object.entries<TokenizerClass>({
    Qwen2Tokenizer: qwen('\\p{L}'),
    Qwen3_5Tokenizer: qwen('\\p{L}\\p{M}'),
    GPT2Tokenizer: {
      suits: isByteLevel,
      tokens: { bos_token: endOfText, eos_token: endOfText, unk_token: endOfText },
      steps: (settings) => ({ normalizer: null, pre_tokenizer: byteLevel(settings, true) }),
    },
    LlamaTokenizer: {
      suits: hasByteFallback,
      tokens: { bos_token: '<s>', eos_token: '</s>', unk_token: '<unk>' },
      steps: ({ add_prefix_space, legacy }) => {
        const hasPrefix = add_prefix_space !== false;
        const scheme = legacy === true ? 'always' : 'first';
        const strip = hasPrefix ? [{ type: 'Strip', content: ' ', start: 1, stop: 0 }] : [];
        return {
          normalizer: null,
          pre_tokenizer: { type: 'Metaspace', replacement: '▁', prepend_scheme: hasPrefix ? scheme : 'never' },
          decoder: { type: 'Sequence', decoders: [...pieceDecoders, ...strip] },
        };
      },
    },
    GemmaTokenizer: {
      suits: hasByteFallback,
      tokens: { bos_token: '<bos>', eos_token: '<eos>', unk_token: '<unk>', pad_token: '<pad>', mask_token: '<mask>' },
      steps: () => ({
        normalizer: replace(' ', '▁'),
        pre_tokenizer: null,
        decoder: { type: 'Sequence', decoders: pieceDecoders },
      }),
    },
    RobertaTokenizer: {
      suits: isByteLevel,
      tokens: robertaTokens,
      steps: (settings) => ({
        normalizer: null,
        pre_tokenizer: byteLevel(settings, true),
        post_processor: robertaProcessing(settings['cls_token'], settings['sep_token']),
      }),
    },
    XLMRobertaTokenizer: {
      suits: ({ model }) => Array.isArray(model.vocab),
      tokens: robertaTokens,
      steps: ({ add_prefix_space, bos_token, eos_token }) => ({
        pre_tokenizer: sequence(
          { type: 'WhitespaceSplit' },
          { type: 'Metaspace', replacement: '▁', prepend_scheme: add_prefix_space === false ? 'never' : 'always' },
        ),
        post_processor: robertaProcessing(bos_token, eos_token),
      }),
    },
    BertTokenizer: {
      suits: ({ decoder }) => decoder?.['type'] === 'WordPiece',
      tokens: { unk_token: '[UNK]', sep_token: '[SEP]', pad_token: '[PAD]', cls_token: '[CLS]', mask_token: '[MASK]' },
      steps: ({ do_lower_case = true, tokenize_chinese_chars = true, strip_accents = null, ...settings }) => ({
        normalizer: {
          type: 'BertNormalizer',
          clean_text: true,
          handle_chinese_chars: tokenize_chinese_chars,
          strip_accents: strip_accents ?? do_lower_case,
          lowercase: do_lower_case,
        },
        pre_tokenizer: { type: 'BertPreTokenizer' },
        post_processor: {
          type: 'BertProcessing',
          cls: [tokenOf(settings['cls_token'])?.content],
          sep: [tokenOf(settings['sep_token'])?.content],
        },
      }),
    },
  }),
);

const classOf = (json: TokenizerJson, { className }: TokenizerConfig) =>
  classes.get(className)?.suits(json) ? classes.get(className) : undefined;

/** The standard special tokens. If the vocabulary lacks them, transformers assigns their ids in this order. */
const standardTokens = ['bos', 'eos', 'unk', 'sep', 'pad', 'cls', 'mask'].map((name) => `${name}_token`);

/** Parses a special token, which is either a string or an object with `content` and options. */
function tokenOf(value: unknown): AddedToken | undefined {
  if (typeof value === 'string') return { content: value, special: true };
  if (isObject(value) && typeof value['content'] === 'string') return { special: true, ...value } as AddedToken;
  return undefined;
}

export function namedTokens(json: TokenizerJson, config: TokenizerConfig): Map<string, AddedToken> {
  const { extra_special_tokens: listed, model_specific_special_tokens: saved } = config.settings;
  const extra = isObject(listed) ? listed : saved;
  const settings: Json = { ...classOf(json, config)?.tokens, ...config.settings, ...(isObject(extra) && extra) };
  const names = Object.keys(settings).filter((key) => key.endsWith('_token') || (isObject(extra) && key in extra));
  const named = new Map<string, AddedToken>();
  for (const name of [...standardTokens, ...names]) {
    const token = tokenOf(settings[name]);
    if (token !== undefined) named.set(name, token);
  }
  return named;
}

/** Applies `config` to a tokenizer.json. The result matches what `AutoTokenizer.from_pretrained` builds. */
export function configured(json: TokenizerJson, config: TokenizerConfig): TokenizerJson {
  if (config.settings['split_special_tokens'] === true)
    throw new Error('split_special_tokens is not supported; remove it from tokenizer_config.json');
  const own = classOf(json, config);
  const steps = own && { ...own.steps({ ...own.tokens, ...config.settings }), model: withoutIgnoreMerges(json.model) };
  const result = { ...json, ...steps, added_tokens: addedTokens(json, config) };
  return config.settings['fix_mistral_regex'] === true ? withTekkenPattern(result) : result;
}

/** Whether a tokenizer truncates or pads on the left. tokenizer_config.json takes precedence over tokenizer.json. */
export function isOnLeft(step: 'truncation' | 'padding', json: TokenizerJson, settings: Json = {}): boolean {
  return /^left$/i.test(String(settings[`${step}_side`] ?? json[step]?.['direction']));
}

/** Whether `token_type_ids` is among the inputs that a tokenizer of transformers returns. */
export function returnsTokenTypes({ className, settings }: TokenizerConfig): boolean {
  const { model_input_names: inputs, tokenizer_class: named } = settings;
  if (Array.isArray(inputs)) return inputs.includes('token_type_ids');
  return className === 'BertTokenizer' && !String(named).startsWith('DistilBert');
}

/** A setting that changes what a model reads in transformers, but that training does not follow. */
export interface IgnoredSetting {
  name: string;
  /** What training does instead. */
  instead: string;
  /** The changes to tokenizer_config.json that make the export agree with training. Undefined removes a key. */
  exported?: Json;
}

/** The classes that use tokenizer.json as it is. */
const plainClasses = ['TokenizersBackend', 'PreTrainedTokenizer', 'PythonBackend'];

export function ignoredSettings(json: TokenizerJson, config: TokenizerConfig): IgnoredSetting[] {
  const { className, settings, isEncoder } = config;
  const { tokenizer_class, auto_map, fast_tokenizer_files, model_input_names: inputs } = settings;
  const isPlain = plainClasses.includes(className) || (className === 'LlamaTokenizer' && isByteLevel(json));
  const hasClass = classOf(json, config) !== undefined;
  const ignored: IgnoredSetting[] = [];
  const add = (name: string, instead: string, exported?: Json) =>
    ignored.push({ name, instead, ...(exported && { exported }) });
  if (tokenizer_class && !isPlain && !hasClass)
    add('tokenizer_class', 'tokenizer.json is used as it is', { tokenizer_class: 'PreTrainedTokenizerFast' });
  if (auto_map) add('auto_map', "the model's own code is not run", { auto_map: undefined });
  if (fast_tokenizer_files) add('fast_tokenizer_files', 'tokenizer.json is used', { fast_tokenizer_files: undefined });
  if (isEncoder && isOnLeft('padding', json, settings))
    add('padding_side', 'texts are padded on the right', { padding_side: 'right' });
  if (isEncoder && Array.isArray(inputs) && !inputs.includes('attention_mask'))
    add('model_input_names', 'the padding is masked', { model_input_names: [...inputs, 'attention_mask'] });
  // The export keeps this setting, because it protects a served model from the control tokens that a user types.
  if (settings['sanitize_control_tokens'])
    add('sanitize_control_tokens', 'a control token in a message stays a token, so remove the rows that have one');
  if (json.model.dropout && !hasClass) add('dropout', 'no merge is dropped, so set it to null in tokenizer.json');
  return ignored;
}

/** Turns off `ignore_merges`. That option encodes any word in the vocabulary as one token, bypassing the BPE merges. */
const withoutIgnoreMerges = (model: TokenizerJson['model']) => ({ ...model, ignore_merges: false });

function withTekkenPattern(json: TokenizerJson): TokenizerJson {
  const upper = String.raw`[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]`;
  const lower = String.raw`[\p{Ll}\p{Lm}\p{Lo}\p{M}]`;
  const words = String.raw`[^\r\n\p{L}\p{N}]?${upper}*${lower}+|[^\r\n\p{L}\p{N}]?${upper}+${lower}*`;
  const pattern = String.raw`${words}|\p{N}| ?[^\s\p{L}\p{N}]+[\r\n/]*|\s*[\r\n]+|\s+(?!\S)|\s+`;
  const steps = json.pre_tokenizer?.['pretokenizers'];
  const rest = Array.isArray(steps) ? steps.slice(1) : [json.pre_tokenizer];
  return { ...json, pre_tokenizer: sequence(split(pattern), ...rest) };
}

/** Lists the added tokens. As in Hugging Face's `add_tokens`, a new token gets the next free id, not its stored id. */
function addedTokens(json: TokenizerJson, config: TokenizerConfig): TokenizerJson['added_tokens'] {
  const { settings, legacyTokens } = config;
  const listed = [settings['extra_special_tokens'], settings['additional_special_tokens']].find(
    (list): list is unknown[] => Array.isArray(list) && list.length > 0,
  );
  const specials = [...namedTokens(json, config).values(), ...(listed ?? []).flatMap((each) => tokenOf(each) ?? [])];
  const isSpecial = (content: string) => specials.some((token) => token.content === content);
  const legacy = Object.entries(legacyTokens).map(([content, id]) => [id, { content, special: isSpecial(content) }]);
  const inFile = json.added_tokens.map((token) => [token.id, token]);
  const byId = settings['added_tokens_decoder'] ?? Object.fromEntries([...legacy, ...inFile]);

  const { vocab } = json.model;
  const ids = Array.isArray(vocab) ? Object.fromEntries(vocab.map(([token], id) => [token, id])) : vocab;
  let nextId = Object.keys(ids).length;
  const added = new Map<string, AddedToken & { id: number }>();
  const add = (token: AddedToken) => {
    const { content } = token;
    if (typeof content !== 'string') throw new Error('an entry of added_tokens_decoder has no content');
    const known = Object.hasOwn(ids, content) ? ids[content] : added.get(content)?.id;
    if (content !== '') added.set(content, { ...token, id: known ?? nextId++ });
  };
  if (classOf(json, config) === undefined) json.added_tokens.forEach(add);
  // This adds the tokens in the order of their ids, because an object lists integer keys in ascending order.
  Object.values(byId as Record<string, AddedToken>).forEach(add);
  for (const token of specials) if (!added.has(token.content)) add(token);
  return [...added.values()];
}

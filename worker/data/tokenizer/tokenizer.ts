import { isObject } from '@hayate/crds/object-meta.ts';
import type * as tokenizers from '@huggingface/tokenizers';
import { ProgramError, quotationOf, textOf } from '../../errors/program-error.ts';
import { readAtMost } from '../../io/http.ts';
import { parseBoundedJson } from '../../io/json.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { type FileOptions, openFile } from '../files/files.ts';
import { registerInput } from '../opened-inputs.ts';
import { sharedAcrossThreads } from '../scope.ts';
import { characterMap } from './character-map.ts';
import { type TextTemplates, templatesOf } from './special-tokens.ts';
import {
  configured,
  type IgnoredSetting,
  ignoredSettings,
  isOnLeft,
  namedTokens,
  returnsTokenTypes,
  type TokenizerConfig,
  type TokenizerJson,
} from './tokenizer-config.ts';

/** Declared here because the type declarations of `@huggingface/tokenizers` do not resolve under `nodenext`. */
interface HuggingFaceTokenizer {
  encode(text: string, options: { add_special_tokens: boolean }): { ids: (number | undefined)[] };
  decode(ids: number[]): string;
  get_vocab(withAddedTokens: boolean): Map<string, number>;
  normalizer: Normalizer | null;
  pre_tokenizer: PreTokenizer | null;
  model: { cache?: object; tokens_to_ids: Map<string, number>; unk_token_id?: number };
}

interface Normalizer {
  (text: string): string;
  normalize: (text: string) => string;
  /** The steps of a `Sequence` normalizer. */
  normalizers?: (Normalizer | null)[];
  charsmap?: string | null;
}

interface PreTokenizer {
  /** The steps of a `Sequence` pre-tokenizer. */
  tokenizers?: (PreTokenizer | null)[];
  config?: { type?: string; add_prefix_space?: boolean; use_regex?: boolean };
  pattern: RegExp;
  byte_encoder: Record<number, string>;
  pre_tokenize_text(text: string): string[];
}

/** These two limits are twice the size of Gemma 3's tokenizer.json, which has 32 MiB and two million JSON values. */
const maxTokenizerBytes = 64 << 20;
export const maxTokenizerValues = 4_000_000;
const maxTokenId = 2 ** 22;
const maxGrowth = 64;

/** Rejects huge token ids, which would become array indices. Also rejects replacement rules that inflate the text. */
function checkSizes(json: unknown): void {
  const { model, added_tokens: added, normalizer, pre_tokenizer, decoder } = isObject(json) ? json : {};
  const vocab = isObject(model) ? model['vocab'] : undefined;
  const ids = [
    ...(isObject(vocab) ? Object.values(vocab) : []),
    ...(Array.isArray(added) ? added.map((token: { id?: unknown } | null) => token?.id) : []),
  ];
  if (!ids.every((id) => Number.isInteger(id) && Number(id) >= 0 && Number(id) < maxTokenId))
    throw new RangeError(`its token ids must be integers below ${maxTokenId}`);
  if (growthOf([normalizer, pre_tokenizer]) > maxGrowth || growthOf(decoder) > maxGrowth)
    throw new RangeError(`its replacements can make a text more than ${maxGrowth} times as long`);
}

/** Returns the maximum ratio of output length to input length for a tokenizer step, such as a normalizer. */
function growthOf(step: unknown): number {
  if (typeof step !== 'object' || step === null) return 1;
  const { type, content, replacement, str_rep, prepend } = step as Record<string, unknown>;
  const inserted = [content, replacement, str_rep, prepend].map(
    (each) => (typeof each === 'string' ? each : JSON.stringify(each ?? 0)).length,
  );
  const own = Math.max(type === 'ByteLevel' ? 2 : 1, ...inserted);
  return Object.values(step).reduce((product: number, each) => product * growthOf(each), own);
}

/**
 * Loads a Hugging Face `tokenizer.json` from a path or URL, like `tokenizers.Tokenizer.from_file` in a PyTorch program.
 * @throws ProgramError if the file is missing or is not a tokenizer
 * @example
 * const encode = async (text: string) => (await loadTokenizer('/data/tokenizer.json')).encode(text);
 */
export async function loadTokenizer(location: string | URL, options: FileOptions = {}): Promise<Tokenizer> {
  return await openTokenizer(location, options, undefined);
}

/** What Hayate knows of a loaded tokenizer. With `text` and `config`, another thread creates the same tokenizer. */
export interface TokenizerSource {
  /** The content of tokenizer.json. */
  text: string;
  config: TokenizerConfig | undefined;
  /** The id of each token, including the added tokens. */
  vocabulary: ReadonlyMap<string, number>;
  /** The id that the tokenizer gives to text that is not in its vocabulary. */
  unknownId: number | undefined;
  /** Applies the tokenizer's normalizer, which may lowercase a text, for example. */
  normalize: (text: string) => string;
  /** The text of each of the tokenizer's added tokens, special or not, by id. */
  added: ReadonlyMap<number, string>;
  /** The text of each special token, by id. Omits tokens that ordinary text can produce, such as the unknown token. */
  specials: ReadonlyMap<number, string>;
  /** Matches any token that is marked as special, except the unknown token, which some plain texts spell out. */
  specialPattern: RegExp;
  /** Matches just before special tokens. Splitting a text at these positions does not change its tokens. */
  boundary: RegExp;
  /** Whether transformers cuts off the start of a text that is too long, instead of its end. */
  truncatesLeft: boolean;
  templates: TextTemplates;
  /** Whether transformers gives the model the token types of `templates`. Otherwise, all types are 0. */
  hasTokenTypes: boolean;
  ignored: readonly IgnoredSetting[];
}

/** Each tokenizer's source, keyed by its `encode` function, so that the lookup also works for `{ ...tokenizer }`. */
const sources = new WeakMap<object, TokenizerSource>();

/** The source of a tokenizer that Hayate has loaded, or undefined for a program's own tokenizer. */
export const sourceOf = ({ encode }: { encode: object }): TokenizerSource | undefined => sources.get(encode);

const invalid = (name: string, cause: unknown) =>
  cause instanceof ProgramError
    ? cause
    : new ProgramError('badData', `${name} is not a valid tokenizer.json: ${textOf(cause)}`, { cause });

/** @param config the tokenizer settings of a pretrained model. If they are given, the result has `specialTokens`. */
export async function openTokenizer(
  location: string | URL,
  options: FileOptions,
  config: TokenizerConfig | undefined,
): Promise<Tokenizer> {
  const file = openFile(location, options);
  const text = await sharedAcrossThreads(JSON.stringify(['tokenizer', location]), () =>
    readAtMost(file.stream(), maxTokenizerBytes).then(String, (cause) => Promise.reject(invalid(file.name, cause))),
  );
  return await parseTokenizer(file.name, text, config);
}

const maxCachedWords = 50_000;
const maxCachedWordLength = 256;

/** A cache that is cleared completely when it is full. */
class WordCache<Value> extends Map<string, Value> {
  put(word: string, value: Value): Value {
    if (this.size >= maxCachedWords) this.clear();
    // The word is cloned, because a slice of a string keeps the whole string in memory.
    if (word.length <= maxCachedWordLength) this.set(structuredClone(word), value);
    return value;
  }
}

/**
 * Speeds up `@huggingface/tokenizers` by replacing its LRU cache, and by caching the byte-level encoding of each word.
 * For 5 MB of English text, this cut the CPU time of SmolLM2's tokenizer from 7.5 s to 2.6 s.
 */
function cacheWords({ pre_tokenizer: root, model }: HuggingFaceTokenizer): void {
  if (model.cache !== undefined) model.cache = new WordCache();
  for (const step of root?.tokenizers ?? [root]) {
    if (step?.config?.type !== 'ByteLevel' || step.config.add_prefix_space) continue;
    const { config, pattern, byte_encoder: alphabet } = step;
    const cache = new WordCache<string>();
    const encode = (word: string) =>
      cache.get(word) ?? cache.put(word, Array.from(Buffer.from(word), (byte) => alphabet[byte]).join(''));
    step.pre_tokenize_text = (text) => (config.use_regex === false ? [text] : (text.match(pattern) ?? [])).map(encode);
  }
}

/**
 * Removes the added tokens from the vocabulary with which words are split. `@huggingface/tokenizers` puts them there,
 * but the Python library does not, so only JavaScript would use an added `##mora` as the end of a word.
 */
function separateAddedTokens({ model }: HuggingFaceTokenizer, json: TokenizerJson): void {
  const { vocab } = json.model;
  // A Unigram model splits words with a trie, which has no added tokens.
  if (Array.isArray(vocab)) return;
  for (const { content } of json.added_tokens) if (!Object.hasOwn(vocab, content)) model.tokens_to_ids.delete(content);
}

/**
 * Makes a normalizer lowercase each letter on its own, as the Python library does. JavaScript's `toLowerCase` would
 * turn a Σ at the end of a word into ς instead of σ.
 */
function withPlainSigma(step: unknown): unknown {
  if (!isObject(step)) return step;
  const { type, lowercase, normalizers } = step;
  if (Array.isArray(normalizers)) return { ...step, normalizers: normalizers.map(withPlainSigma) };
  if (type !== 'Lowercase' && lowercase !== true) return step;
  return { type: 'Sequence', normalizers: [{ type: 'Replace', pattern: { String: 'Σ' }, content: 'σ' }, step] };
}

const wordCharacter = '[\\p{L}\\p{M}\\p{Nd}\\p{Pc}]';
const anyOf = (texts: readonly string[]) =>
  texts.map((text) => text.replaceAll(/[$()*+.?[\\\]^{|}]/g, '\\$&')).join('|');

/** Throws if the JSON is no tokenizer. */
function createTokenizer(library: typeof tokenizers, text: string, config: TokenizerConfig | undefined) {
  const given = parseBoundedJson(text, maxTokenizerValues) as TokenizerJson;
  checkSizes(given);
  const json = config === undefined ? given : configured(given, config);
  const settings = { ...json, normalizer: withPlainSigma(json.normalizer) };
  const created: object = new library.Tokenizer(settings, { clean_up_tokenization_spaces: false });
  const tokenizer = created as HuggingFaceTokenizer;
  cacheWords(tokenizer);
  for (const step of tokenizer.normalizer?.normalizers ?? [tokenizer.normalizer])
    if (step?.charsmap) step.normalize = characterMap(step.charsmap);
  separateAddedTokens(tokenizer, json);
  const vocabulary = tokenizer.get_vocab(true);
  const { unk_token, unk_id } = json.model;
  const special = json.added_tokens.filter((each) => each.special && each.content !== unk_token && each.id !== unk_id);
  const unnormalized = special.filter(({ normalized }) => !normalized);
  const markers = unnormalized.filter(
    (each) => /^(<[^<>]+>|\[[^[\]]+\])$/.test(each.content) && !each.lstrip && !each.single_word,
  );
  const textsOf = (tokens: TokenizerJson['added_tokens']) => anyOf(tokens.map(({ content }) => content));
  const byId = (tokens: TokenizerJson['added_tokens']) => new Map(tokens.map(({ id, content }) => [id, content]));
  const words = textsOf(json.added_tokens.filter(({ single_word }) => single_word));
  const source: TokenizerSource = {
    text,
    config,
    vocabulary,
    unknownId: tokenizer.model.unk_token_id,
    normalize: (input) => tokenizer.normalizer?.(input) ?? input,
    added: byId(json.added_tokens),
    specials: byId(unnormalized),
    specialPattern: new RegExp(textsOf(special) || '(?!)'),
    boundary: new RegExp(`(?=${textsOf(markers) || '$'})`),
    truncatesLeft: isOnLeft('truncation', given, config?.settings),
    templates: templatesOf(json.post_processor, vocabulary),
    hasTokenTypes: config !== undefined && returnsTokenTypes(config),
    ignored: config === undefined ? [] : ignoredSettings(given, config),
  };
  return {
    tokenizer,
    source,
    embeddedWord: words === '' ? undefined : new RegExp(`${wordCharacter}(${words})|(${words})${wordCharacter}`, 'u'),
    specialTokens:
      config && Object.fromEntries(Array.from(namedTokens(given, config), ([key, { content }]) => [key, content])),
  };
}

export async function parseTokenizer(
  name: string,
  text: string,
  config: TokenizerConfig | undefined,
): Promise<Tokenizer> {
  const { tokenizer, source, embeddedWord, specialTokens } = await import('@huggingface/tokenizers').then((library) => {
    try {
      return createTokenizer(library, text, config);
    } catch (cause) {
      throw invalid(name, cause);
    }
  });
  const { vocabulary } = source;
  registerInput('tokenizer', () => [...vocabulary].sort(([, a], [, b]) => a - b));
  const encode: Tokenizer['encode'] = (input, { addSpecialTokens = true } = {}) => {
    // Throw if a `single_word` token occurs inside a word. The JavaScript tokenizers library would match the token
    // there, but the Python library would not.
    const [embedded] = embeddedWord?.exec(input) ?? [];
    if (embedded !== undefined)
      throw new Error(
        `an added token${quotationOf(embedded)} is part of a word; turn off its single_word in the tokenizer`,
      );
    // Drop text that is not in the vocabulary, as the Python library does if the tokenizer has no unknown token.
    return tokenizer.encode(input, { add_special_tokens: addSpecialTokens }).ids.filter((id) => id !== undefined);
  };
  sources.set(encode, source);
  return {
    location: name,
    vocabSize: 1 + vocabulary.values().reduce((max, id) => Math.max(max, id), -1),
    ...(specialTokens && { specialTokens }),
    encode,
    decode: ([...ids]) => (ids.length === 0 ? '' : tokenizer.decode(ids)),
    tokenToId: (token) => {
      const id = vocabulary.get(token);
      if (id === undefined) throw new ProgramError('badData', `${name} has no token ${textOf(token)}`);
      return id;
    },
  };
}

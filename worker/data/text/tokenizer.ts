import { isObject } from '@hayate/crds/object-meta.ts';
import { readAtMost } from '../../io/http.ts';
import { parseBoundedJson } from '../../io/json.ts';
import { ProgramError, textOf } from '../../program/program-error.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { registerInput } from '../opened-inputs.ts';
import { sharedAcrossThreads } from '../scope.ts';
import { type FileOptions, openFile } from '../shards/files.ts';

/** The package's declarations use imports without extensions, which do not resolve under `nodenext`. */
interface HuggingFaceTokenizer {
  encode(text: string, options: { add_special_tokens: boolean }): { ids: (number | undefined)[] };
  decode(ids: number[]): string;
  get_vocab(withAddedTokens: boolean): Map<string, number>;
  pre_tokenizer: PreTokenizer | null;
  model: { cache?: object };
}

interface PreTokenizer {
  /** Those of a sequence. */
  tokenizers?: (PreTokenizer | null)[];
  config?: { type?: string; add_prefix_space?: boolean; use_regex?: boolean };
  pattern: RegExp;
  byte_encoder: Record<number, string>;
  pre_tokenize_text(text: string): string[];
}

/** Gemma 3, with 262,144 tokens, has 32 MiB and two million values. */
const maxTokenizerBytes = 64 << 20;
const maxTokenizerValues = 4_000_000;
const maxTokenId = 2 ** 22;
const maxGrowth = 64;

/** Token ids become array indices, and a chain of replacements can make a text grow exponentially. */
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

/** An upper bound. The byte-level alphabet needs up to two bytes for each byte of the text. */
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

/** Where SentencePiece prepends a space: to the text, also after each special token, or nowhere. */
export type PrependScheme = 'first' | 'always' | 'never';

/** What another thread needs to create the same tokenizer. */
export interface TokenizerSource {
  /** The content of tokenizer.json. */
  text: string;
  prependScheme: PrependScheme | undefined;
  /** The text of the tokens that only that exact text produces, by id. */
  specials: ReadonlyMap<number, string>;
  /** Matches before each special token that leaves the text before it alone. A text can be tokenized in such pieces. */
  boundary: RegExp;
}

/** Keyed by `encode`, which a copy of a tokenizer shares unless it encodes differently. */
const sources = new WeakMap<object, TokenizerSource>();

/** Undefined for a program's own tokenizer. */
export const sourceOf = ({ encode }: { encode: object }): TokenizerSource | undefined => sources.get(encode);

const invalid = (name: string, cause: unknown) =>
  cause instanceof ProgramError
    ? cause
    : new ProgramError('badBatch', `${name} is not a valid tokenizer.json: ${textOf(cause)}`, { cause });

/** @param prependScheme replaces that of a SentencePiece tokenizer */
export async function openTokenizer(
  location: string | URL,
  options: FileOptions,
  prependScheme: PrependScheme | undefined,
): Promise<Tokenizer> {
  const file = openFile(location, options);
  const text = await sharedAcrossThreads(JSON.stringify(['tokenizer', location]), () =>
    readAtMost(file.stream(), maxTokenizerBytes).then(String, (cause) => Promise.reject(invalid(file.name, cause))),
  );
  return await parseTokenizer(file.name, text, prependScheme);
}

interface TokenizerJson {
  model: { byte_fallback?: boolean; unk_token?: string; unk_id?: number };
  added_tokens: { id: number; content: string; special?: boolean; normalized?: boolean; lstrip?: boolean }[];
}

const [maxCachedWords, maxCachedWordLength] = [50_000, 256];

/** Forgets all words when it is full. */
class WordCache<Value> extends Map<string, Value> {
  put(word: string, value: Value): Value {
    if (this.size >= maxCachedWords) this.clear();
    // A slice would keep its whole text in memory.
    if (word.length <= maxCachedWordLength) this.set(structuredClone(word), value);
    return value;
  }
}

/** The library spends half of its time on converting the same words to bytes, and on reordering its LRU cache. */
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

export async function parseTokenizer(
  name: string,
  text: string,
  prependScheme: PrependScheme | undefined,
): Promise<Tokenizer> {
  const library = await import('@huggingface/tokenizers');
  let tokenizer: HuggingFaceTokenizer;
  let vocabulary: Map<string, number>;
  const specials = new Map<number, string>();
  const markers: string[] = [];
  try {
    const json = parseBoundedJson(text, maxTokenizerValues) as TokenizerJson;
    checkSizes(json);
    const { byte_fallback, unk_token, unk_id } = json.model;
    const metaspace = { type: 'Metaspace', replacement: '▁', prepend_scheme: prependScheme };
    const replaced = prependScheme !== undefined && byte_fallback && { normalizer: null, pre_tokenizer: metaspace };
    const created: object = new library.Tokenizer({ ...json, ...replaced }, { clean_up_tokenization_spaces: false });
    tokenizer = created as HuggingFaceTokenizer;
    cacheWords(tokenizer);
    vocabulary = tokenizer.get_vocab(true);
    for (const { id, content, special, normalized, lstrip } of json.added_tokens) {
      if (special && !normalized && content !== unk_token && id !== unk_id) specials.set(id, content);
      if (specials.has(id) && !lstrip && /^(<[^<>]+>|\[[^[\]]+\])$/.test(content)) markers.push(content);
    }
  } catch (cause) {
    throw invalid(name, cause);
  }
  registerInput('tokenizer', () => [...vocabulary].sort(([, a], [, b]) => a - b));
  // Without an unknown token, Python's tokenizers drops what is not in the vocabulary.
  const encode: Tokenizer['encode'] = (input, { addSpecialTokens = true } = {}) =>
    tokenizer.encode(input, { add_special_tokens: addSpecialTokens }).ids.filter((id) => id !== undefined);
  const escaped = markers.map((marker) => marker.replaceAll(/[$()*+.?[\\\]^{|}]/g, '\\$&'));
  const boundary = new RegExp(`(?=${escaped.join('|') || '$'})`);
  sources.set(encode, { text, prependScheme, specials, boundary });
  return {
    location: name,
    vocabSize: 1 + vocabulary.values().reduce((max, id) => Math.max(max, id), -1),
    encode,
    decode: ([...ids]) => (ids.length === 0 ? '' : tokenizer.decode(ids)),
    tokenToId: (token) => {
      const id = vocabulary.get(token);
      if (id === undefined) throw new ProgramError('badBatch', `${name} has no token ${textOf(token)}`);
      return id;
    },
  };
}

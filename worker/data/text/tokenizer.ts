import { text } from 'node:stream/consumers';
import { ProgramError, textOf } from '../../program/program-error.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { sharedAcrossThreads } from '../scope.ts';
import { type FileOptions, openFile } from '../shards/files.ts';

/** The package's declarations use imports without extensions, which do not resolve under `nodenext`. */
interface HuggingFaceTokenizer {
  encode(text: string, options: { add_special_tokens: boolean }): { ids: (number | undefined)[] };
  decode(ids: number[]): string;
  get_vocab(withAddedTokens: boolean): Map<string, number>;
}

/**
 * Loads a Hugging Face `tokenizer.json` from a path or URL, like `tokenizers.Tokenizer.from_file` in a PyTorch program.
 * @throws ProgramError if the file is missing or is not a tokenizer
 * @example
 * const encode = async (text: string) => (await loadTokenizer('/data/tokenizer.json')).encode(text);
 */
export async function loadTokenizer(location: string | URL, options: FileOptions = {}): Promise<Tokenizer> {
  const file = openFile(location, options);
  const json = await sharedAcrossThreads(JSON.stringify(['tokenizer', location]), () => text(file.stream()));
  const library = await import('@huggingface/tokenizers');
  let tokenizer: HuggingFaceTokenizer;
  try {
    tokenizer = new library.Tokenizer(JSON.parse(json), { clean_up_tokenization_spaces: false });
  } catch (cause) {
    throw new ProgramError('badBatch', `${file.name} is not a valid tokenizer.json: ${textOf(cause)}`, { cause });
  }
  const vocabulary = tokenizer.get_vocab(true);
  return {
    location: file.name,
    vocabSize: 1 + vocabulary.values().reduce((max, id) => Math.max(max, id), -1),
    // Without an unknown token, Python's tokenizers drops what is not in the vocabulary.
    encode: (input, { addSpecialTokens = true } = {}) =>
      tokenizer.encode(input, { add_special_tokens: addSpecialTokens }).ids.filter((id) => id !== undefined),
    decode: ([...ids]) => (ids.length === 0 ? '' : tokenizer.decode(ids)),
    tokenToId: (token) => {
      const id = vocabulary.get(token);
      if (id === undefined) throw new ProgramError('badBatch', `${file.name} has no token ${textOf(token)}`);
      return id;
    },
  };
}

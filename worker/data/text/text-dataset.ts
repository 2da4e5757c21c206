import { ProgramError, textOf } from '../../program/program-error.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { checksumOf, registerInput } from '../opened-inputs.ts';
import { rejectUnknownKeys } from '../samples.ts';
import { dataScope, sharedAcrossThreads } from '../scope.ts';
import {
  type DataFile,
  type DataFiles,
  emptyDataset,
  type FileOptions,
  openFiles,
  optionsFor,
} from '../shards/files.ts';
import { type DocumentOptions, readDocuments, textExtensions } from './documents.ts';
import { checkSequenceLength, packedCount, type SequenceDataset, toSequence } from './sequence.ts';
import { loadTokenizer } from './tokenizer.ts';

export interface TextDatasetOptions extends DocumentOptions, FileOptions {
  /** Path or URL of a `tokenizer.json`, or a loaded tokenizer. */
  tokenizer: string | URL | Tokenizer;
  /** Tokens per sample. */
  sequenceLength: number;
  /** Whether to concatenate the documents, or else to truncate or pad each. Default: true without `promptColumn`. */
  packing?: boolean;
  /** Appended to each document, for example `<|endoftext|>`. Default: that of a pretrained model, else none. */
  eosToken?: string;
  /** Pads `x`. Default: the token with id 0. */
  padToken?: string;
}

const optionNames = [
  'tokenizer',
  'sequenceLength',
  'packing',
  'eosToken',
  'padToken',
  'column',
  'promptColumn',
  'sampleBy',
  'headers',
];

/**
 * Tokenizes `.txt`, JSONL or Parquet files into memory for next-token prediction, like Hugging Face's `run_clm.py` for
 * PyTorch. `x` is `[sequenceLength]` token ids, and `y` the following token of each, or -100 for padding.
 * @throws ProgramError if a file is missing, a document is corrupt, or there are no tokens or more than 2^28
 * @example
 * const data = () => textDataset('/data/train.jsonl', { tokenizer: '/data/tokenizer.json', sequenceLength: 256 });
 */
export async function textDataset(dataFiles: DataFiles, options: TextDatasetOptions): Promise<SequenceDataset> {
  if (!isLocation(options?.tokenizer) && typeof options?.tokenizer?.encode !== 'function')
    throw new ProgramError('badBatch', 'textDataset needs the option tokenizer: the path or URL of a tokenizer.json');
  rejectUnknownKeys('the second argument of textDataset', options, optionNames);
  const { sequenceLength, promptColumn, packing = promptColumn === undefined, sampleBy = 'line' } = options;
  if (packing && promptColumn !== undefined)
    throw new ProgramError('badBatch', 'prompts cannot be packed; remove packing or promptColumn');
  checkSequenceLength(sequenceLength);
  if (!['line', 'document'].includes(sampleBy))
    throw new ProgramError('badBatch', `sampleBy must be line or document, not ${textOf(sampleBy)}`);
  const files = openFiles(dataFiles, textExtensions, options);
  const key = JSON.stringify(['textDataset', dataFiles, options]);
  const { tokens, ends, promptLengths, padId } = await sharedAcrossThreads(key, () =>
    tokenize(files, { ...options, packing }),
  );
  registerInput('files', () => [tokens, ends, promptLengths].map(checksumOf));
  const numSamples = packing ? packedCount(tokens.length, sequenceLength) : ends.length;
  if (numSamples === 0) throw emptyDataset(files);
  const tokensOf = (index: number) =>
    packing
      ? tokens.subarray(index * sequenceLength, (index + 1) * sequenceLength + 1)
      : tokens.subarray(ends[index - 1] ?? 0, ends[index]);
  return {
    numSamples,
    getItem: async (index) => toSequence(tokensOf(index), sequenceLength, padId, promptLengths[index]),
  };
}

const isLocation = (value: unknown) => typeof value === 'string' || value instanceof URL;

async function openTokenizer(files: readonly DataFile[], { tokenizer, ...options }: TextDatasetOptions) {
  return isLocation(tokenizer) ? await loadTokenizer(tokenizer, optionsFor(tokenizer, files, options)) : tokenizer;
}

async function tokenize(files: readonly DataFile[], options: TextDatasetOptions) {
  const { sequenceLength, packing, eosToken, padToken } = options;
  const tokenizer = await openTokenizer(files, options);
  const eosId = eosToken === undefined ? tokenizer.eosTokenId : tokenizer.tokenToId(eosToken);
  const padId = padToken === undefined ? 0 : tokenizer.tokenToId(padToken);
  const [tokens, ends, promptLengths] = [new SharedList(), new SharedList(), new SharedList()];
  for (const file of files) {
    for await (const { prompt, text } of readDocuments(file, options)) {
      if (text === '' && prompt === undefined) continue;
      // A prompt is tokenized on its own, as it is for inference.
      const promptIds = prompt === undefined ? [] : tokenizer.encode(prompt);
      const ids = promptIds.concat(tokenizer.encode(text, { addSpecialTokens: prompt === undefined }));
      if (eosId !== undefined && ids.at(-1) !== eosId) ids.push(eosId);
      if (packing) tokens.append(ids);
      else if (promptIds.length > sequenceLength)
        dataScope().warn(`${file.name}: dropped prompts of more than ${sequenceLength} tokens; raise sequenceLength`);
      // A single token has no label.
      else if (ids.length > 1) {
        ends.append([tokens.append(ids.slice(0, sequenceLength + 1))]);
        promptLengths.append([promptIds.length]);
      }
    }
  }
  return { tokens: tokens.values(), ends: ends.values(), promptLengths: promptLengths.values(), padId };
}

const maxTokens = 2 ** 28;

/** Integers in shared memory that grows in place. */
class SharedList {
  readonly #buffer = new SharedArrayBuffer(4096, { maxByteLength: 4 * maxTokens });
  #length = 0;

  /** Returns the new length. */
  append(values: readonly number[]): number {
    const length = this.#length + values.length;
    if (length > maxTokens)
      throw new ProgramError('badBatch', `the text exceeds ${maxTokens} tokens; pre-tokenize it and use tokenDataset`);
    if (4 * length > this.#buffer.byteLength) this.#buffer.grow(4 * Math.min(maxTokens, 2 * length));
    new Uint32Array(this.#buffer, 4 * this.#length, values.length).set(values);
    this.#length = length;
    return length;
  }

  values(): Uint32Array {
    return new Uint32Array(this.#buffer, 0, this.#length);
  }
}

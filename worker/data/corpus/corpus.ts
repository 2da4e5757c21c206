import { closeSync, openSync, readSync } from 'node:fs';
import { DataUnavailableError } from '../../errors/data-unavailable.ts';
import { ProgramError } from '../../errors/program-error.ts';
import { type DataFile, isRemote, mapFiles } from '../files/files.ts';
import { sourceOf } from '../tokenizer/tokenizer.ts';
import { loadCached } from './cached-corpus.ts';
import { type CorpusRequest, type Description, indexOf, joined, type RowIndex } from './corpus-index.ts';
import { Encoder } from './encode.ts';
import { type EncoderPool, encodeRows } from './encoder-pool.ts';
import type { CorpusIndex } from './packing.ts';
import { tokenize } from './tokenize-files.ts';

/** The tokenized rows of a set of files, without truncation. A corpus can be shared between threads. */
export interface Corpus extends CorpusIndex, Description, RowIndex {
  /** The token ids, or the path of a file that holds them. `labelBit` is set in the ids that count toward the loss. */
  tokens: Uint32Array | string;
}

/**
 * Increase this number if a change may turn most rows into other tokens, labels or hashes. A job is then refused if it
 * resumes an older checkpoint with other samples, even if the reason is only that its data has grown.
 */
export const encodingVersion = 10;
/**
 * Increase this number to renew the token cache: if a field of {@link Description} is added or redefined, or if the
 * tokens of some rows change while {@link encodingVersion} stays the same.
 */
const descriptionVersion = 13;

/** Datasets below this size are not cached, because tokenizing them takes less time than starting a thread. */
const minCachedBytes = 256 << 10;
const maxTokensInMemory = 2 ** 28;

/**
 * Returns the tokens of the files. It tries the local cache first, then the job's storage or rank 0, and otherwise
 * tokenizes the files. Corrupt rows count toward `maxSkippedSamples`.
 */
export async function loadCorpus(request: CorpusRequest): Promise<Corpus> {
  const { files, tokenizer, settings } = request;
  const source = sourceOf(tokenizer);
  const bytes = (await mapFiles(files, sizeOf)).reduce((sum, size) => sum + size, 0);
  if (source === undefined || bytes < minCachedBytes) return await loadIntoMemory(request);
  const setup = { source: { text: source.text, config: source.config }, settings };
  return await loadCached({ ...request, setup, bytes, ruleVersions: [encodingVersion, descriptionVersion] });
}

/**
 * Returns the file's size. If the size of a remote file cannot be read, this usually returns 0 instead of throwing. The
 * error then appears later, when the file is read.
 */
async function sizeOf(file: DataFile): Promise<number> {
  try {
    return await file.size();
  } catch (error) {
    if (error instanceof DataUnavailableError || !isRemote(file.name)) throw error;
    return 0;
  }
}

async function loadIntoMemory(request: CorpusRequest): Promise<Corpus> {
  const encoder = new Encoder(request.tokenizer, request.settings);
  const tokens: Uint32Array[] = [];
  const rows: Uint32Array[] = [];
  let count = 0;
  const inline = { encode: async (each: Parameters<EncoderPool['encode']>[0]) => encodeRows(encoder, each) };
  const description = await tokenize(request, inline, 1, (moreTokens, moreRows) => {
    count += moreTokens.length;
    if (count > maxTokensInMemory)
      throw new ProgramError(
        'badData',
        `the text exceeds ${maxTokensInMemory} tokens; use the result of loadTokenizer`,
      );
    tokens.push(moreTokens);
    rows.push(moreRows);
  });
  const index = indexOf(joined(rows, ArrayBuffer), description);
  return { ...description, ...index, tokens: joined(tokens, SharedArrayBuffer) };
}

/** Whether any row of a corpus is rendered with the chat template. */
export const usesChatTemplate = ({ formats, hasChats }: Corpus) =>
  hasChats || formats.includes('messages') || formats.includes('alpaca');

/** The tokens from `start` to `end` (exclusive). */
export function readTokens({ tokens }: Corpus, start: number, end: number): Uint32Array {
  if (typeof tokens !== 'string') return tokens.subarray(start, end);
  const result = new Uint32Array(end - start);
  try {
    const descriptor = openSync(tokens, 'r');
    try {
      if (readSync(descriptor, result, 0, result.byteLength, 4 * start) < result.byteLength)
        throw new Error('it is truncated');
    } finally {
      closeSync(descriptor);
    }
  } catch (cause) {
    const problem = `cannot read the cached tokens in ${tokens}: ${(cause as Error).message}`;
    throw new DataUnavailableError(`${problem}; delete its folder`, { cause });
  }
  return result;
}

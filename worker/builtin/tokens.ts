import { ignoreIndex } from '../data/corpus/sequence.ts';
import { tokenDataset } from '../data/corpus/token-dataset.ts';
import { listOfFiles, openFiles } from '../data/files/files.ts';
import { nameOf } from '../data/opened-inputs.ts';
import { addSummary } from '../data/scope.ts';
import { generator } from '../engine/random.ts';
import type { IndexedDataset } from '../program/define.ts';

interface TokenParameters {
  sequenceLength: number;
  vocabularySize: number;
}

/** Generates sequences in which each token id is the previous id plus 1 to 4, so the lowest possible loss is ln 4. */
export function syntheticTokens({ sequenceLength, vocabularySize }: TokenParameters, seed: number): IndexedDataset {
  const getItem = (index: number) => {
    const random = generator(seed, index);
    let token = Math.floor(random() * vocabularySize);
    const next = () => (token = (token + 1 + Math.floor(4 * random())) % vocabularySize);
    const tokens = new Int32Array(sequenceLength + 1).map(next);
    return { x: tokens.slice(0, -1), y: tokens.slice(1) };
  };
  return { numSamples: 2 ** 16, getItem };
}

/** Reads token sequences from a file. A `.bin` file holds little-endian uint16 ids. Other files hold uint8 ids. */
export async function fileTokens(parameters: TokenParameters, file: string): Promise<IndexedDataset> {
  const { sequenceLength, vocabularySize } = parameters;
  // `file` may be a folder, a glob or a URL with a query, so judge by the names of the files themselves.
  const names = (await openFiles(file, /\.bin$/i, {})).map(({ name }) => nameOf(name));
  const isBinary = names.some((name) => name.endsWith('.bin'));
  const dataset = await tokenDataset(file, { sequenceLength, dtype: isBinary ? 'uint16' : 'uint8' });
  // Read as uint16, a wider id becomes its low bits, followed by its high bits, which are 0 to 3 in any vocabulary.
  const { x: first } = await dataset.getItem(0);
  const highBits = first.filter((_, at) => at % 2 === 1);
  if (isBinary && highBits.length >= 8 && highBits.every((id) => id < 4) && first.some((id) => id >= 4))
    throw new RangeError(`${file} seems to hold ids of 32 or 64 bits; write them as uint16, or use tokenDataset`);
  // If the last sequence is padded, leave it out, so that all samples have the same number of labels.
  const { y: last } = await dataset.getItem(dataset.numSamples - 1);
  const numSamples = dataset.numSamples - Number(last.includes(ignoreIndex));
  if (numSamples < 1) throw new RangeError(`${file} has at most ${sequenceLength} tokens; lower sequenceLength`);
  addSummary(
    `training data: read from ${listOfFiles(names)}, ${isBinary ? 'as uint16 ids' : 'with each byte as a token'}`,
  );
  const getItem = async (index: number) => {
    const { x, y } = await dataset.getItem(index);
    const unknown = [x[0]!, ...y].find((token) => token >= vocabularySize);
    if (unknown !== undefined)
      throw new RangeError(`${file} has the token ${unknown}, but vocabularySize is ${vocabularySize}; increase it`);
    return { x, y };
  };
  return { numSamples, getItem };
}

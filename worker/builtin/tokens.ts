import { open, stat } from 'node:fs/promises';
import { generator } from '../engine/random.ts';
import { confine } from '../io/local-files.ts';
import type { Batch, IndexedDataset } from '../program/define.ts';

interface TokenParameters {
  sequenceLength: number;
  vocabularySize: number;
}

const nextTokenSample = (tokens: Int32Array): Batch => ({ x: tokens.slice(0, -1), y: tokens.slice(1) });

/** Random walks over the vocabulary with steps of 1 to 4, so the lowest possible loss is ln 4. */
export function syntheticTokens({ sequenceLength, vocabularySize }: TokenParameters, seed: number): IndexedDataset {
  const getItem = (index: number) => {
    const random = generator(seed, index);
    let token = Math.floor(random() * vocabularySize);
    const next = () => (token = (token + 1 + Math.floor(4 * random())) % vocabularySize);
    return nextTokenSample(new Int32Array(sequenceLength + 1).map(next));
  };
  return { numSamples: 2 ** 16, getItem };
}

/** Sequences from a `.bin` file of little-endian uint16 token ids. In any other file, each byte is a token. */
export async function fileTokens(parameters: TokenParameters, file: string): Promise<IndexedDataset> {
  const { sequenceLength, vocabularySize } = parameters;
  const Tokens = file.endsWith('.bin') ? Uint16Array : Uint8Array;
  const sequenceBytes = sequenceLength * Tokens.BYTES_PER_ELEMENT;
  const target = confine(file);
  const numSamples = Math.floor(((await stat(target)).size - Tokens.BYTES_PER_ELEMENT) / sequenceBytes);
  if (numSamples < 1) throw new RangeError(`${file} has at most ${sequenceLength} tokens; lower sequenceLength`);
  const getItem = async (index: number) => {
    const tokens = new Tokens(sequenceLength + 1);
    const handle = await open(target);
    try {
      await handle.read(tokens, 0, tokens.byteLength, index * sequenceBytes);
    } finally {
      await handle.close();
    }
    const unknown = tokens.find((token) => token >= vocabularySize);
    if (unknown !== undefined)
      throw new RangeError(`${file} has the token ${unknown}, but vocabularySize is ${vocabularySize}; increase it`);
    return nextTokenSample(new Int32Array(tokens));
  };
  return { numSamples, getItem };
}

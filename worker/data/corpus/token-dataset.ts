import { ProgramError, textOf } from '../../errors/program-error.ts';
import {
  type DataFile,
  type DataFiles,
  emptyDataset,
  type FileOptions,
  mapFiles,
  openFiles,
  readRange,
} from '../files/files.ts';
import { BlockLayout } from '../files/order.ts';
import { nameOf, registerInput } from '../opened-inputs.ts';
import { SampleError } from '../sample-error.ts';
import { rejectUnknownOptions } from '../samples.ts';
import { dataScope, sharedAcrossThreads } from '../scope.ts';
import { checkCount, packedCount, type SequenceDataset, toSequence } from './sequence.ts';

export interface TokenDatasetOptions extends FileOptions {
  /** Tokens per sample. */
  sequenceLength: number;
  /** Type of the little-endian token ids. It is required, because the type cannot be detected from the files. */
  dtype: 'uint8' | 'uint16' | 'uint32';
}

/** Shuffling takes four bytes per sample. This limit bounds that memory, even if a server reports a huge file size. */
const maxSamples = 2 ** 28;

/**
 * Reads packed sequences on demand from files of raw token ids, like nanoGPT's `np.memmap('train.bin')` for PyTorch.
 * `x` holds `sequenceLength` token ids. `y` holds the next token at each position, or -100 after the end of a file.
 * @throws ProgramError if a file is missing or ends within a token, or there are no tokens
 * @example
 * const data = () => tokenDataset('/data/train-*.bin', { dtype: 'uint16', sequenceLength: 1024 });
 */
export async function tokenDataset(dataFiles: DataFiles, options: TokenDatasetOptions): Promise<SequenceDataset> {
  const Tokens = { uint8: Uint8Array, uint16: Uint16Array, uint32: Uint32Array }[options?.dtype];
  if (Tokens === undefined)
    throw new ProgramError(
      'badOption',
      `tokenDataset needs the dtype uint8, uint16 or uint32, not ${textOf(options?.dtype)}`,
    );
  rejectUnknownOptions('tokenDataset', options, ['sequenceLength', 'dtype', 'headers']);
  const { sequenceLength, dtype } = options;
  checkCount('sequenceLength', sequenceLength);
  const tokenBytes = Tokens.BYTES_PER_ELEMENT;
  const files = await openFiles(dataFiles, /\.bin$/i, options);
  const lengths = await sharedAcrossThreads(JSON.stringify(['tokenDataset', dataFiles, dtype]), () =>
    mapFiles(files, (file) => countTokens(file, tokenBytes)),
  );
  registerInput('files', () => [files.map(({ name }) => nameOf(name)), lengths]);
  const layout = new BlockLayout(lengths.map((length) => packedCount(length, sequenceLength)));
  if (layout.numSamples === 0) throw emptyDataset(files);
  if (layout.numSamples > maxSamples) {
    const problem = `${files[0]!.name} and the other token files have more than ${maxSamples} samples`;
    throw new ProgramError('badData', `${problem}; use fewer files, or a larger sequenceLength`);
  }
  const getItem = async (index: number) => {
    const { block, offset } = layout.locate(index);
    const file = files[block] as DataFile;
    const start = tokenBytes * offset * sequenceLength;
    const end = tokenBytes * Math.min((offset + 1) * sequenceLength + 1, lengths[block] as number);
    try {
      return toSequence(new Tokens((await readRange(file, start, end)).buffer), sequenceLength);
    } catch (error) {
      throw error instanceof ProgramError ? error : new SampleError(file.name, `byte ${start}`, error);
    }
  };
  return { numSamples: layout.numSamples, getItem };
}

async function countTokens(file: DataFile, tokenBytes: number): Promise<number> {
  if (/\.np[yz]$/.test(file.name))
    throw new ProgramError('badData', `${file.name} has a NumPy header; write raw token ids with array.tofile`);
  const sizeBytes = await file.size();
  const count = Math.floor(sizeBytes / tokenBytes);
  if (sizeBytes % tokenBytes !== 0)
    dataScope().skip(new SampleError(file.name, `byte ${count * tokenBytes}`, 'the last token is truncated'));
  return count;
}

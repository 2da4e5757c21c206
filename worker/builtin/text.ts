import { z } from 'zod';
import type { Corpus } from '../data/text/corpus.ts';
import type { SampleOptions } from '../data/text/samples.ts';
import { openCorpus } from '../data/text/text-dataset.ts';
import { causalModelTypes, modelError } from '../model-files/hugging-face/config.ts';
import type { IndexedDataset } from '../program/define.ts';
import { ProgramError } from '../program/program-error.ts';
import { fineTuningParameters, openModel, validationStride } from './fine-tuning.ts';

export const textParameters = fineTuningParameters.extend({ sequenceLength: z.int().min(2).optional() });
type Parameters = z.output<typeof textParameters>;

export async function openLanguageModel(parameters: Parameters) {
  const pretrained = await openModel(parameters);
  const type = String(pretrained.config['model_type']);
  if (causalModelTypes.includes(type)) return pretrained;
  throw modelError(parameters.model, `the program needs a model of type ${causalModelTypes.join(', ')}, not ${type}`);
}

export const openChatTokenizer = async (parameters: Parameters) => (await openLanguageModel(parameters)).tokenizer;

interface TextTask<P> {
  corpusOptions: (parameters: P) => Promise<globalThis.Parameters<typeof openCorpus>[1]>;
  samples: (corpus: Corpus, options: SampleOptions, parameters: P) => IndexedDataset;
}

/** Limits of the default length. Plain text loses nothing by being split. */
const [maxTextLength, maxRowLength] = [1024, 4096];

/** The datasets of a program that reads text, and the sequence length of its model, which depends on them. */
export function textData<P extends Parameters>(task: TextTask<P>) {
  async function open(parameters: P) {
    const { data, validationData } = parameters;
    const options = await task.corpusOptions(parameters);
    const training = await openCorpus(data, options);
    const validation = validationData === undefined ? training : await openCorpus(validationData, options);
    const needed = Math.max(...[training, validation].map(({ corpus }) => lengthFor(corpus)));
    const sequenceLength = parameters.sequenceLength ?? (await withinContext(needed, parameters));
    return { training, validation, sequenceLength };
  }

  /** Splits by row before packing, so that no document is in both parts. */
  async function datasets(parameters: P) {
    const { training, validation, sequenceLength } = await open(parameters);
    const isSplit = parameters.validationData === undefined;
    if (isSplit && training.corpus.ends.length < 2 * rowsPerExample(training.corpus))
      throw new ProgramError('badBatch', `${parameters.data} has only one row; add rows, or set validationData`);
    const samples = ({ corpus, tokenizer }: typeof training, name: string, isHeldOut: boolean) => {
      const includes = (row: number) => !isSplit || (row % validationStride === 0) === isHeldOut;
      return task.samples(corpus, { name, tokenizer, sequenceLength, padId: 0, includes }, parameters);
    };
    return {
      training: samples(training, 'training data', false),
      validation: samples(validation, 'validation data', true),
    };
  }

  /** The model is traced several times. */
  const lengths = new WeakMap<P, Promise<number>>();

  async function sequenceLength(parameters: P): Promise<number> {
    if (parameters.sequenceLength !== undefined) return parameters.sequenceLength;
    // `data` reports its own errors. A job for a cluster must also be validated on a machine that lacks its data.
    const length =
      lengths.get(parameters) ??
      open(parameters).then(
        (opened) => opened.sequenceLength,
        () => withinContext(maxTextLength, parameters),
      );
    lengths.set(parameters, length);
    return await length;
  }

  return {
    sequenceLength,
    training: async ({ parameters }: { parameters: P }) => (await datasets(parameters)).training,
    validation: async ({ parameters }: { parameters: P }) => (await datasets(parameters)).validation,
  };
}

const rowsPerExample = ({ format }: Corpus) => (format === 'preference' ? 2 : 1);

/** The longest example, rounded up to a size that suits tensor cores. */
function lengthFor(corpus: Corpus): number {
  const { ends, format } = corpus;
  const rows = rowsPerExample(corpus);
  let longest = 1;
  for (let last = rows - 1; last < ends.length; last += rows)
    longest = Math.max(longest, ends[last]! - (ends[last - rows] ?? 0) - rows);
  const multiple = longest > 256 ? 64 : 8;
  return Math.min(multiple * Math.ceil(longest / multiple), format === 'text' ? maxTextLength : maxRowLength);
}

async function withinContext(length: number, parameters: Parameters): Promise<number> {
  const { config } = await openModel(parameters);
  return Math.min(length, Number(config['max_position_embeddings'] ?? config['n_positions']));
}

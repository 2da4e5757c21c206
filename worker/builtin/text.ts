import { z } from 'zod';
import type { Corpus } from '../data/text/corpus.ts';
import { documentLimit, type SampleOptions } from '../data/text/samples.ts';
import { openCorpus } from '../data/text/text-dataset.ts';
import { causalModelTypes, modelError } from '../model-files/hugging-face/config.ts';
import type { IndexedDataset } from '../program/define.ts';
import { ProgramError } from '../program/program-error.ts';
import { fineTuningParameters, openModel, type Split, splitOf } from './fine-tuning.ts';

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
  isPacked: (parameters: P) => boolean;
  samples: (corpus: Corpus, options: SampleOptions, parameters: P) => IndexedDataset;
}

/** Limits of the default length. Plain text loses nothing by being split. */
const [maxTextLength, maxRowLength] = [1024, 4096];

/** What a model takes from its data. */
type SampleShape = Pick<SampleOptions, 'sequenceLength' | 'maxDocuments'>;

/** The datasets of a program that reads text, and the shape of their samples. */
export function textData<P extends Parameters>(task: TextTask<P>) {
  /** Splits by row before packing, so that no document is in both parts. */
  async function open(parameters: P) {
    const { data, validationData } = parameters;
    const corpusOptions = await task.corpusOptions(parameters);
    const { corpus: training, tokenizer } = await openCorpus(data, corpusOptions);
    const isSplit = validationData === undefined;
    const validation = isSplit ? training : (await openCorpus(validationData, corpusOptions)).corpus;
    if (isSplit && training.ends.length < 2 * rowsPerExample(training))
      throw new ProgramError('badBatch', `${data} has only one row; add rows, or set validationData`);
    const needed = Math.max(lengthFor(training), lengthFor(validation));
    const sequenceLength = parameters.sequenceLength ?? (await withinContext(needed, parameters));
    const optionsOf = (split: Split): SampleOptions => {
      const includes = (row: number) => !isSplit || splitOf(row) === split;
      return { name: `${split} data`, tokenizer, sequenceLength, padId: 0, includes };
    };
    const maxDocuments = task.isPacked(parameters) ? documentLimit(training, optionsOf('training')) : undefined;
    const samples = (split: Split) =>
      task.samples({ training, validation }[split], { ...optionsOf(split), maxDocuments }, parameters);
    return { shape: { sequenceLength, maxDocuments }, samples };
  }

  /** The model is traced several times. */
  const shapes = new WeakMap<P, Promise<SampleShape>>();

  async function shape(parameters: P): Promise<SampleShape> {
    // `data` reports its own errors. A job for a cluster must also be validated on a machine that lacks its data.
    const withoutData = async () => ({
      sequenceLength: parameters.sequenceLength ?? (await withinContext(maxTextLength, parameters)),
    });
    if (!shapes.has(parameters))
      shapes.set(
        parameters,
        open(parameters).then((opened) => opened.shape, withoutData),
      );
    return await shapes.get(parameters)!;
  }

  return {
    shape,
    training: async ({ parameters }: { parameters: P }) => (await open(parameters)).samples('training'),
    validation: async ({ parameters }: { parameters: P }) => (await open(parameters)).samples('validation'),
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

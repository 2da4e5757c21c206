import { configVariable } from '@hayate/crds/worker-config.ts';
import { z } from 'zod';
import { checksumOf, nameOf, registerInput } from '../data/opened-inputs.ts';
import { SkipBudget } from '../data/sample-error.ts';
import { dataScope, sharedAcrossThreads, withScope } from '../data/scope.ts';
import type { Corpus } from '../data/text/corpus.ts';
import { planPairs } from '../data/text/packing.ts';
import { packedShape, type SampleOptions, type SampleShape } from '../data/text/samples.ts';
import { openCorpus } from '../data/text/text-dataset.ts';
import { DataUnavailableError } from '../errors/data-unavailable.ts';
import { causalModelTypes } from '../models/hugging-face/config.ts';
import type { IndexedDataset } from '../program/define.ts';
import { fineTuningParameters, openModel, type Split, splitterOf } from './fine-tuning.ts';
import { locationOf, mixture, numberRows, type Source, sourceParameters } from './sources.ts';

export const textParameters = fineTuningParameters.extend({
  ...sourceParameters(z.never('is only for causal-lm')),
  sequenceLength: z.int().min(2).optional(),
  routerAuxLossCoef: z.number().min(0).optional(),
  addedTokens: z.array(z.string().min(1)).max(4096).optional(),
});
type Parameters = Omit<z.output<typeof textParameters>, 'data' | 'validationData'> & {
  data: Source[];
  validationData?: Source[] | undefined;
};

export const openLanguageModel = (parameters: Parameters) => openModel(parameters, causalModelTypes());
export const openChatTokenizer = async (parameters: Parameters) => (await openLanguageModel(parameters)).tokenizer;

interface TextTask<P> {
  corpusOptions: (parameters: P) => Promise<globalThis.Parameters<typeof openCorpus>[1]>;
  isPacked: (parameters: P) => boolean;
  samples: (
    corpus: Corpus,
    options: SampleOptions,
    parameters: P,
    labels: readonly string[],
  ) => IndexedDataset | Promise<IndexedDataset>;
}

/** Limits of the default `sequenceLength`. Plain text has a lower limit than other rows, as it can be cut anywhere. */
const maxTextLength = 1024;
const maxRowLength = 4096;

interface DataDescription {
  shape: SampleShape;
  /** The distinct labels of the training data. `labels` and `splitAt` are missing if the data cannot be read. */
  labels?: readonly string[];
  /** Whether a row of `data` is for training or validation. Rows are numbered across all sources. */
  splitAt?: (row: number) => Split;
  /** Whether the validation rows include chat conversations. Only the first source is checked. */
  hasChats?: boolean;
}

export function textData<P extends Parameters>(task: TextTask<P>) {
  /** Opens the data sources. Rows are split before packing, so no document is in both training and validation data. */
  async function open(parameters: P) {
    const common = await task.corpusOptions(parameters);
    const openAll = (sources: readonly Source[]) =>
      Array.fromAsync(sources, async (source, at) => {
        const { format = common.format, columns, maxRows, weight } = source;
        const opened = await openCorpus(locationOf(source), { ...common, format, columns, maxRows });
        const name = (source.subset ?? source.split) ? source.path : nameOf(source.path);
        return { ...opened, weight, suffix: sources.length > 1 ? ` ${at + 1} (${name})` : '' };
      });
    const data = await openAll(parameters.data);
    const validationData = await openAll(parameters.validationData ?? []);
    const sources = [...data, ...validationData];
    const rowsBefore = (end: number) => sources.slice(0, end).reduce((sum, { corpus }) => sum + corpus.numRows, 0);
    const { splitAt, isTrained } = splitRows(
      parameters,
      sources.map(({ corpus }) => corpus),
      rowsBefore(data.length),
    );
    const partsOf = (split: Split, shape: SampleShape) => {
      const isSeparate = split === 'validation' && validationData.length > 0;
      const isHeldOut = split === 'validation' && !isSeparate;
      return (isSeparate ? validationData : data).flatMap(({ corpus, tokenizer, weight, suffix }, at) => {
        const offset = rowsBefore(isSeparate ? data.length + at : at);
        const includes = (row: number) => isSeparate || splitAt(offset + row) === split;
        // If one of several sources is so small that it has no validation rows, leave it out of validation.
        if (isHeldOut && data.length > 1 && !corpus.rows.some(includes)) return [];
        const isLeaked = (row: number) => split === 'validation' && includes(row) && isTrained(offset + row);
        const trainedRows = corpus.rowHashes.reduce((sum, _, row) => sum + Number(isLeaked(row)), 0);
        const name = `${split} data${suffix}`;
        const options = { name, tokenizer, padId: 0, includes, isHeldOut, trainedRows, ...shape };
        return { corpus, options, weight: isHeldOut ? undefined : weight };
      });
    };
    const isText = data.every(({ corpus }) => corpus.formats.join() === 'text');
    const maxLength =
      parameters.sequenceLength ?? (await withinContext(isText ? maxTextLength : maxRowLength, parameters));
    const needed = Math.min(maxLength, Math.max(...sources.map(({ corpus }) => paddedLengthOf(corpus))));
    const padded = { sequenceLength: parameters.sequenceLength ?? needed };
    const shape = task.isPacked(parameters) ? commonShape(partsOf, padded, maxLength) : padded;
    const labels = [...new Set(data.flatMap(({ corpus }) => corpus.labels))];
    const samples = async (split: Split) => {
      const selected = partsOf(split, shape);
      registerInput('rows', () =>
        selected.map(({ corpus, options, weight }) => [
          checksumOf(corpus.rowHashes.filter((_, row) => options.includes(row))),
          weight,
        ]),
      );
      const parts = await Array.fromAsync(selected, async ({ corpus, options, weight }) => ({
        dataset: await task.samples(corpus, options, parameters, labels),
        weight,
      }));
      return mixture(`${split} data`, parts);
    };
    const { hasChats } = (validationData[0] ?? data[0]!).corpus;
    return { description: { shape, labels, splitAt, hasChats }, samples };
  }

  /** Caches the results of `describe`, which is called each time the model is built for tracing. */
  const descriptions = new WeakMap<P, Promise<DataDescription>>();

  async function describe(parameters: P): Promise<DataDescription> {
    const withoutData = async (error: unknown) => {
      // Ignore data errors, so that `hayate validate` works without the data. The program's `data` function reports the
      // errors later. But if a worker cannot reach the data, rethrow the error. The model's shape depends on the data,
      // so a worker that went on without the data could build a different model than the other workers.
      if (error instanceof DataUnavailableError && configVariable in dataScope().host.env) throw error;
      const sequenceLength = parameters.sequenceLength ?? (await withinContext(maxTextLength, parameters));
      return { shape: { sequenceLength } };
    };
    // Skipped rows are not logged here, because the program's `data` logs them when it opens the same files.
    const scope = { ...dataScope(), skip: new SkipBudget(parameters.maxSkippedSamples, () => {}).skip };
    if (!descriptions.has(parameters))
      descriptions.set(
        parameters,
        withScope(scope, () => open(parameters)).then(({ description }) => description, withoutData),
      );
    return await descriptions.get(parameters)!;
  }

  return {
    describe,
    training: async ({ parameters }: { parameters: P }) => await (await open(parameters)).samples('training'),
    validation: async ({ parameters }: { parameters: P }) => await (await open(parameters)).samples('validation'),
  };
}

/**
 * Assigns each row of `data` to training or validation. Duplicate rows get the same split.
 * @param dataRows how many of the rows in `corpora` come from `data`. The later rows come from `validationData`.
 */
function splitRows(parameters: Parameters, corpora: readonly Corpus[], dataRows: number) {
  const key = JSON.stringify(['row numbers', corpora.map(({ checksum, numRows }) => [checksum, numRows])]);
  const numbers = sharedAcrossThreads(key, () => numberRows(corpora.map(({ rowHashes }) => rowHashes)));
  const distinct = numbers.subarray(0, dataRows).reduce((count, number) => Math.max(count, number + 1), 0);
  // Identical rows normally get the same split. If all rows are identical, that would leave one split empty, so split
  // by row index instead. The dataset's summary then tells the user that training and validation overlap.
  const isByPosition = distinct === 1;
  const splitOfNumber = splitterOf(parameters, isByPosition ? dataRows : distinct);
  return {
    splitAt: (row: number) => splitOfNumber(isByPosition ? row : numbers[row]!),
    /** Whether a validation row also occurs in the training split. */
    isTrained: (row: number) => (row < dataRows ? isByPosition : numbers[row]! < distinct),
  };
}

/**
 * Chooses one sample shape for all datasets. `sequenceLength` is chosen for the training dataset with the most tokens.
 * `maxDocuments` is the largest value that any training dataset needs. If the data consists of preference pairs,
 * `maxDocuments` also covers the validation datasets.
 */
function commonShape(
  partsOf: (split: Split, shape: SampleShape) => { corpus: Corpus; options: SampleOptions }[],
  padded: SampleShape,
  maxLength: number,
): SampleShape {
  const [largest, ...others] = partsOf('training', padded).sort((a, b) => tokensOf(b.corpus) - tokensOf(a.corpus));
  const { sequenceLength, maxDocuments } = packedShape(largest!.corpus, largest!.options, maxLength);
  if (hasPairs(largest!.corpus)) others.push(...partsOf('validation', padded));
  const limits = others.map(
    ({ corpus, options }) => packedShape(corpus, { ...options, sequenceLength }, sequenceLength).maxDocuments,
  );
  const most = Math.max(...[maxDocuments, ...limits].map((limit) => limit ?? Infinity));
  return { sequenceLength, maxDocuments: most === Infinity ? undefined : most };
}

const tokensOf = ({ ends }: Corpus) => ends.at(-1) ?? 0;
const hasPairs = ({ formats }: Corpus) => formats[0] === 'preference';

/** The length of the longest sequence or preference pair, rounded up to a multiple that suits tensor cores. */
function paddedLengthOf(corpus: Corpus): number {
  const { ends } = corpus;
  const longest = hasPairs(corpus)
    ? sharedAcrossThreads(`longest pair ${corpus.checksum}`, () => planPairs(corpus, everything).longest)
    : ends.reduce((most, end, at) => Math.max(most, end - (ends[at - 1] ?? 0) - 1), 0);
  const multiple = longest > 256 ? 64 : 8;
  return multiple * Math.max(1, Math.ceil(longest / multiple));
}

const everything = { sequenceLength: Infinity, includes: () => true };

async function withinContext(length: number, parameters: Parameters): Promise<number> {
  const { config } = await openModel(parameters);
  return Math.min(length, Number(config['max_position_embeddings'] ?? config['n_positions']));
}

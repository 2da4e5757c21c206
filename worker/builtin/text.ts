import { configVariable } from '@hayate/crds/worker-config.ts';
import { z } from 'zod';
import { includesHash, sortedHashes } from '../data/content-split.ts';
import { checksumOf, nameOf, registerInput } from '../data/opened-inputs.ts';
import { SkipBudget } from '../data/sample-error.ts';
import { dataScope, sharedAcrossThreads, type TrainingText, withScope } from '../data/scope.ts';
import { type Corpus, usesChatTemplate } from '../data/text/corpus.ts';
import type { TextFormat } from '../data/text/documents.ts';
import { planPairs } from '../data/text/packing.ts';
import { packedShape, type SampleOptions, type SampleShape } from '../data/text/samples.ts';
import { openCorpus } from '../data/text/text-dataset.ts';
import { mayReturnNanWithMask } from '../engine/attention-choice.ts';
import { DataUnavailableError } from '../errors/data-unavailable.ts';
import { causalModelTypes, contextLengthOf } from '../models/hugging-face/config.ts';
import type { IndexedDataset } from '../program/define.ts';
import type { Tokenizer } from '../program/tokenizer.ts';
import { fineTuningParameters, openModel, type Split, splitData } from './fine-tuning.ts';
import { describeSource, locationOf, mixture, type Source, sourceParameters } from './sources.ts';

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

/** The classes of the training data. */
export interface Labels {
  /** The distinct labels of the rows. */
  found: readonly string[];
  /** The classes that the files name in their metadata. */
  declared: readonly string[];
  /** The lists of classes in the metadata of the training files, followed by those of the validation files. */
  lists: readonly (readonly string[])[];
}

interface TextTask<P> {
  corpusOptions: (parameters: P) => Promise<globalThis.Parameters<typeof openCorpus>[1]>;
  isPacked: (parameters: P) => boolean;
  /** Whether the rows are packed although the user has not asked for packing. Default: false. */
  packsByDefault?: (parameters: P) => boolean;
  /** A further limit of the default `sequenceLength`. */
  maxLength?: (parameters: P) => Promise<number>;
  samples: (
    corpus: Corpus,
    options: SampleOptions,
    parameters: P,
    labels: Labels,
    split: Split,
  ) => IndexedDataset | Promise<IndexedDataset>;
}

/** Limits of the default `sequenceLength`. Plain text has a lower limit than other rows, as it can be cut anywhere. */
const maxTextLength = 1024;
const maxRowLength = 4096;

interface DataDescription {
  shape: SampleShape;
  /** `labels` and `validated` are missing if the data cannot be read. */
  labels?: Labels;
  /** The first source that has validation rows. `includes` tells which of its rows they are. */
  validated?: { source: Source; hasChats: boolean; includes: (row: number) => boolean } | undefined;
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
        return { ...opened, source, format, weight, suffix: sources.length > 1 ? ` ${at + 1} (${name})` : '' };
      });
    const data = await openAll(parameters.data);
    const validationData = await openAll(parameters.validationData ?? []);
    const sources = [...data, ...validationData];
    const key = data.map(({ corpus }) => [corpus.checksum, corpus.numRows]);
    const corpora = data.map(({ corpus }) => corpus);
    // The tokens of pairs also differ in the rejected answer, so compare only their prompts.
    const chats = corpora.filter(usesChatTemplate).map((corpus) => ({
      splitHashes: corpus.splitHashes,
      fullHashes: hasPairs(corpus) ? corpus.promptHashes : corpus.rowHashes,
    }));
    const hashes = () => corpora.map(({ splitHashes }) => splitHashes);
    const { splitOf, isInData } = splitData(parameters, 'row', key, hashes, chats);
    dataScope().text = {
      hasChats: chats.length > 0,
      unpackedSamples: task.packsByDefault?.(parameters) ? countTrainingRows(data, splitOf) : undefined,
      plainSources: plainSourcesAmong(data),
    };
    // Pairs are split by prompt and chosen answer, so the pairs of one prompt can be in both splits.
    const promptsInTraining = sharedAcrossThreads(JSON.stringify(['trained prompts', key]), () =>
      sortedHashes(
        data.map(({ corpus }) =>
          corpus.promptHashes.filter((_, row) => splitOf(corpus.splitHashes[row]!) === 'training'),
        ),
      ),
    );
    const partsOf = (split: Split, shape: SampleShape) => {
      const isSeparate = split === 'validation' && validationData.length > 0;
      const isHeldOut = split === 'validation' && !isSeparate;
      return (isSeparate ? validationData : data).flatMap(({ corpus, tokenizer, files, source, weight, suffix }) => {
        const { splitHashes } = corpus;
        const includes = (row: number) => isSeparate || splitOf(splitHashes[row]!) === split;
        // A small source may have all its rows in the other split. It is then left out, unless it has a weight to fill.
        const isInOtherSplit = splitHashes.length > 0 && !splitHashes.some((_, row) => includes(row));
        if (isInOtherSplit && (isHeldOut || weight === undefined)) return [];
        const trainedRows = isSeparate ? splitHashes.filter(isInData).length : 0;
        const hasTrainedPrompt = (hash: number, row: number) => includes(row) && includesHash(promptsInTraining, hash);
        const trainedPrompts = split === 'validation' ? corpus.promptHashes.filter(hasTrainedPrompt).length : 0;
        const name = `${split} data${suffix}`;
        const options = {
          name,
          files,
          tokenizer,
          padId: 0,
          includes,
          isHeldOut,
          trainedRows,
          trainedPrompts,
          ...shape,
        };
        return { corpus, source, options, weight: isHeldOut ? undefined : weight };
      });
    };
    const isText = data.every(({ corpus }) => corpus.formats.join() === 'text');
    const limit = Math.min(isText ? maxTextLength : maxRowLength, (await task.maxLength?.(parameters)) ?? Infinity);
    const maxLength = parameters.sequenceLength ?? (await withinContext(limit, parameters));
    const needed = Math.min(maxLength, Math.max(...sources.map(({ corpus }) => paddedLengthOf(corpus))));
    const padded = { sequenceLength: parameters.sequenceLength ?? needed };
    const shape = task.isPacked(parameters) ? commonShape(partsOf, padded, maxLength) : padded;
    const labels = {
      found: [...new Set(corpora.flatMap((corpus) => corpus.labels))],
      declared: [...new Set(corpora.flatMap((corpus) => corpus.classLists.flat()))],
      lists: sources.flatMap(({ corpus }) => corpus.classLists),
    };
    const samples = async (split: Split) => {
      const selected = partsOf(split, shape);
      registerInput('rows', () => {
        const hashes = selected.map(({ corpus, options }) =>
          corpus.rowHashes.filter((_, row) => options.includes(row)),
        );
        // The validation data remains the same if its rows are reordered, or moved to another source.
        if (selected[0]!.options.isHeldOut) return checksumOf(sortedHashes(hashes));
        return selected.map(({ weight }, at) => [checksumOf(hashes[at]!), weight]);
      });
      const parts = await Array.fromAsync(selected, async ({ corpus, options, weight }) => ({
        dataset: await task.samples(corpus, options, parameters, labels, split),
        weight,
      }));
      return mixture(`${split} data`, parts);
    };
    const [first] = partsOf('validation', shape);
    const validated = first && {
      source: first.source,
      hasChats: first.corpus.hasChats,
      includes: first.options.includes,
    };
    return { description: { shape, labels, validated }, samples };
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

interface OpenedSource {
  source: Source;
  /** The format that the user or the program has set. Undefined if the format was detected. */
  format: TextFormat | undefined;
  corpus: Corpus;
  tokenizer: Tokenizer;
}

/** Returns undefined if a source has plain text or a weight, because its samples then do not follow from its rows. */
function countTrainingRows(data: readonly OpenedSource[], splitOf: (hash: number) => Split): number | undefined {
  if (data.some(({ corpus, source }) => corpus.formats.includes('text') || source.weight !== undefined))
    return undefined;
  const isTrained = (hash: number) => !Number.isNaN(hash) && splitOf(hash) === 'training';
  return data.reduce((count, { corpus }) => count + corpus.splitHashes.filter(isTrained).length, 0);
}

function plainSourcesAmong(data: readonly OpenedSource[]): NonNullable<TrainingText['plainSources']> {
  return data.flatMap(({ source, format, corpus, tokenizer }, at) => {
    const isMeantAsText = format === 'prompt-completion' || tokenizer.chatTemplate === undefined;
    if (!corpus.hasPlainPrompts || isMeantAsText) return [];
    const columns = columnsOfChats(source.columns ?? {}, corpus);
    return { number: data.length > 1 ? at + 1 : undefined, asChats: describeSource({ ...source, columns }) };
  });
}

/** The columns that would become a part of a chat's prompt, although plain text does not use them. */
const otherPromptColumns = ['prompt', 'input', 'history', 'messages', 'conversations'];

/** Maps the columns of a plain prompt and its answers to the columns that make a chat of the same texts. */
function columnsOfChats(columns: NonNullable<Source['columns']>, corpus: Corpus): Source['columns'] {
  const { prompt = 'prompt', completion = 'completion', ...others } = columns;
  const ignored = otherPromptColumns.filter((name) => corpus.unused.includes(name));
  return {
    ...others,
    instruction: prompt,
    ...(!hasPairs(corpus) && { output: completion }),
    ...Object.fromEntries(ignored.map((name) => [name, false])),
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

/** The length of the longest sequence or preference pair, rounded up to suit tensor cores and cuDNN. */
function paddedLengthOf(corpus: Corpus): number {
  const { ends } = corpus;
  const longest = hasPairs(corpus)
    ? sharedAcrossThreads(`longest pair ${corpus.checksum}`, () => planPairs(corpus, everything).longest)
    : ends.reduce((most, end, at) => Math.max(most, end - (ends[at - 1] ?? 0) - 1), 0);
  const multiple = longest > 256 ? 64 : 8;
  const length = multiple * Math.max(1, Math.ceil(longest / multiple));
  return mayReturnNanWithMask(length) ? length + multiple : length;
}

const everything = { sequenceLength: Infinity, includes: () => true };

async function withinContext(length: number, parameters: Parameters): Promise<number> {
  const { config } = await openModel(parameters);
  return Math.min(length, contextLengthOf(config) ?? Infinity);
}

import { configVariable } from '@hayate/crds/worker-config.ts';
import { z } from 'zod';
import { includesHash, sortedHashes } from '../data/content-split.ts';
import { isClass } from '../data/corpus/classified-rows.ts';
import { type Corpus, usesChatTemplate } from '../data/corpus/corpus.ts';
import type { RowFormat, TextFormat } from '../data/corpus/documents.ts';
import {
  countPacked,
  hasPairs,
  packedShape,
  rowLengthsOf,
  type SampleOptions,
  type SampleShape,
} from '../data/corpus/samples.ts';
import { groupedHashes } from '../data/corpus/split-hashes.ts';
import { openCorpus } from '../data/corpus/text-dataset.ts';
import { type FileRole, openFiles } from '../data/files/files.ts';
import { textExtensions } from '../data/files/rows.ts';
import { distinctNames } from '../data/labels/class-names.ts';
import { checksumOf, nameOf, registerInput } from '../data/opened-inputs.ts';
import { SkipBudget } from '../data/sample-error.ts';
import {
  addSummary,
  dataScope,
  noteNewDefault,
  sharedAcrossThreads,
  type TrainingText,
  withScope,
} from '../data/scope.ts';
import { mayReturnNanWithMask } from '../engine/attention-choice.ts';
import { DataUnavailableError } from '../errors/data-unavailable.ts';
import { formatCount } from '../format.ts';
import { causalModelTypes, contextLengthOf, modelError } from '../models/hugging-face/config.ts';
import { classesOfModel } from '../models/hugging-face/from-pretrained.ts';
import { isTextClassifier } from '../models/hugging-face/select-head.ts';
import type { IndexedDataset } from '../program/define.ts';
import type { Tokenizer } from '../program/tokenizer.ts';
import { fineTuningParameters, openModel, type Split, splitData } from './fine-tuning.ts';
import { resumedDefaults } from './resumed-job.ts';
import { longestToFit, looserPacking, shorterLengthsOf } from './sample-shape.ts';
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
  chatTemplate?: string | undefined;
};

export async function openLanguageModel(parameters: Parameters) {
  const model = await openModel(parameters, causalModelTypes());
  if (!isTextClassifier(model.config)) return model;
  throw modelError(parameters.model, 'it is a classifier, but the program needs a language model; use its base model');
}

/**
 * Opens a model that is to get a head for classifying texts.
 * @throws ProgramError if transformers has no such class for the model
 */
export async function openScorer(parameters: Parameters) {
  const model = await openModel(parameters);
  const { classifier, isDecoder } = classesOfModel(model);
  if (classifier?.endsWith('ForSequenceClassification')) return { model, isDecoder };
  const problem = `transformers has no …ForSequenceClassification for the type ${String(model.config['model_type'])}, so it could not load the result`;
  throw modelError(parameters.model, `${problem}; choose a classifier from docs/reference/models.md#supported-models`);
}

export const openChatTokenizer = async (parameters: Parameters) => (await openLanguageModel(parameters)).tokenizer;

/** The classes of the training data. */
export interface Labels {
  /** The distinct labels of the rows. */
  found: readonly string[];
  /** The number of rows with each label, as it is written. */
  rows: ReadonlyMap<string, number>;
  /** The classes that the files name in their metadata. */
  declared: readonly string[];
  /** The lists of classes in the metadata of the training files, followed by those of the validation files. */
  lists: readonly (readonly string[])[];
}

interface SampleContext {
  labels: Labels;
  split: Split;
  /** The shape that the model is built for. The samples may have a lower `maxDocuments`. */
  shape: SampleShape;
}

interface TextTask<P> {
  corpusOptions: (parameters: P) => Promise<globalThis.Parameters<typeof openCorpus>[1]>;
  isPacked: (parameters: P) => boolean | Promise<boolean>;
  /** Whether the rows are packed although the user has not asked for packing. Default: false. */
  packsByDefault?: (parameters: P) => boolean;
  /** A further limit of the default `sequenceLength`. If it is set, longer rows are cut, as a classifier's are. */
  maxLength?: (parameters: P) => Promise<number>;
  samples: (
    corpus: Corpus,
    options: SampleOptions,
    parameters: P,
    context: SampleContext,
  ) => IndexedDataset | Promise<IndexedDataset>;
}

/**
 * The usual limits of the default `sequenceLength`. Plain text has a lower limit than other rows, as it can be cut
 * anywhere.
 */
const maxTextLength = 1024;
const maxRowLength = 4096;

interface DataDescription {
  shape: SampleShape;
  /** `hasChats`, `labels` and `validated` are missing if the data cannot be read. */
  hasChats?: boolean | undefined;
  labels?: Labels;
  /** The first source that has validation rows. `includes` tells which of its rows they are. */
  validated?: { source: Source; rowFormat: RowFormat; includes: (row: number) => boolean } | undefined;
}

export function textData<P extends Parameters>(task: TextTask<P>) {
  /** Opens the data sources. Rows are split before packing, so no document is in both training and validation data. */
  async function open(parameters: P) {
    const common = await task.corpusOptions(parameters);
    const rowFormatOf = ({ format, columns, maxRows }: Source): RowFormat => ({
      format: format ?? common.format,
      columns,
      maxRows,
      isBuiltin: true,
      // A source's own format keeps its strings plain, in a mixture whose other sources need the template.
      appliesTemplate: parameters.chatTemplate !== undefined && format !== 'prompt-completion',
    });
    const openAll = (sources: readonly Source[], role: FileRole) =>
      Array.fromAsync(sources, async (source, at) => {
        const { format, ...others } = rowFormatOf(source);
        const opened = await openCorpus(locationOf(source), { ...common, format, ...others }, role);
        const name = (source.subset ?? source.split) ? source.path : nameOf(source.path);
        const suffix = sources.length > 1 ? ` ${at + 1} (${name})` : '';
        return { ...opened, source, format, weight: source.weight, suffix };
      });
    const unsplit = await openAll(parameters.data, { heldOut: await filesOf(parameters.validationData ?? []) });
    const validationData = await openAll(parameters.validationData ?? [], { isValidation: true });
    const corpora = unsplit.map(({ corpus }) => corpus);
    const allCorpora = [...corpora, ...validationData.map(({ corpus }) => corpus)];
    const isText = corpora.every(({ formats }) => formats.join() === 'text');
    const { padded, maxLength, neverCuts, cutsAtUsualLength } = await lengthsOf(
      parameters,
      allCorpora,
      isText,
      await task.maxLength?.(parameters),
    );

    const key = [corpora.map(({ checksum, numRows }) => [checksum, numRows]), neverCuts && padded.sequenceLength];
    const hashes = splitHashesOf(parameters, corpora, key, neverCuts ? padded.sequenceLength : Infinity);
    const data = unsplit.map((opened, at) => ({ ...opened, splitHashes: hashes[at]! }));
    const classes = classStatisticsOf(corpora);
    const { splitOf, isInData } = splitData(parameters, 'row', key, () => hashes, classes.highestHashes);
    const text: TrainingText = { hasChats: corpora.some(usesChatTemplate), plainSources: plainSourcesAmong(data) };
    if (cutsAtUsualLength) text.cutsAtUsualLength = true;
    dataScope().text = text;
    const promptsInTraining = sharedAcrossThreads(JSON.stringify(['trained prompts', key]), () =>
      sortedHashes(validationData.length === 0 ? [] : corpora.map(({ promptHashes }) => promptHashes)),
    );
    const separate = validationData.map((opened) => ({ ...opened, splitHashes: opened.corpus.splitHashes }));
    const partsOf = (split: Split, shape: SampleShape) => {
      const isSeparate = split === 'validation' && validationData.length > 0;
      const isHeldOut = split === 'validation' && !isSeparate;
      return (isSeparate ? separate : data).flatMap((opened) => {
        const { corpus, splitHashes, tokenizer, files, source, weight, suffix } = opened;
        const includes = (row: number) => isSeparate || splitOf(splitHashes[row]!) === split;
        // A small source may have all its rows in the other split. It is then left out, unless it has a weight to fill.
        const isInOtherSplit = splitHashes.length > 0 && !splitHashes.some((_, row) => includes(row));
        if (isInOtherSplit && (isHeldOut || weight === undefined)) return [];
        const trainedRows = isSeparate ? splitHashes.filter(isInData).length : 0;
        const hasTrainedPrompt = (hash: number) => includesHash(promptsInTraining, hash);
        const trainedPrompts = isSeparate ? corpus.promptHashes.filter(hasTrainedPrompt).length : 0;
        const name = `${split} data${suffix}`;
        const options = {
          name,
          files,
          tokenizer,
          padId: 0,
          neverCuts,
          includes,
          isHeldOut,
          trainedRows,
          trainedPrompts,
          ...shape,
        };
        return { corpus, source, options, weight: isHeldOut ? undefined : weight };
      });
    };
    const shape = (await task.isPacked(parameters)) ? commonShape(partsOf, padded, maxLength) : padded;
    if (task.maxLength === undefined && !isText) text.shorterLengths = shorterLengthsFor(allCorpora, shape);
    const labels = {
      found: distinctNames(corpora.flatMap((corpus) => corpus.labels)),
      rows: classes.rows,
      declared: distinctNames(corpora.flatMap((corpus) => corpus.classLists.flat())),
      lists: allCorpora.flatMap(({ classLists }) => classLists),
    };
    // With plain text or weights, the number of steps does not follow from the rows.
    const hasOnlyRows = data.every(({ corpus, weight }) => !corpus.formats.includes('text') && weight === undefined);
    const samples = async (split: Split) => {
      const mayLoosen = split === 'training' && hasOnlyRows && task.packsByDefault?.(parameters);
      const selected = partsOf(split, mayLoosen ? withEnoughSteps(partsOf, shape, key) : shape);
      registerInput('rows', () => {
        const hashes = selected.map(({ corpus, options }) =>
          corpus.rowHashes.filter((_, row) => options.includes(row)),
        );
        // The validation data remains the same if its rows are reordered, or moved to another source.
        if (selected[0]!.options.isHeldOut) return checksumOf(sortedHashes(hashes));
        return selected.map(({ weight }, at) => [checksumOf(hashes[at]!), weight]);
      });
      const parts = await Array.fromAsync(selected, async ({ corpus, options, weight }) => ({
        dataset: await task.samples(corpus, options, parameters, { labels, split, shape }),
        weight,
      }));
      return mixture(`${split} data`, parts);
    };
    const [first] = partsOf('validation', shape);
    const validated = first && {
      source: first.source,
      rowFormat: { ...rowFormatOf(first.source), hasChats: first.corpus.hasChats },
      includes: first.options.includes,
    };
    return { description: { shape, hasChats: text.hasChats, labels, validated }, samples };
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

/** Lists the files of validation data. An error is left to the later call that reads them, after the training data. */
async function filesOf(sources: readonly Source[]): Promise<string[]> {
  const list = async (source: Source) =>
    await openFiles(locationOf(source), textExtensions, {}, { isValidation: true });
  const lists = await Array.fromAsync(sources, (source) => list(source).catch(() => []));
  return lists.flat().map(({ name }) => name);
}

/**
 * Returns the length that fits the rows, and the length up to which packing may choose a longer one.
 * @param cutLength the length at which a classifier cuts its texts
 */
async function lengthsOf(
  parameters: Parameters,
  corpora: readonly Corpus[],
  isText: boolean,
  cutLength: number | undefined,
): Promise<{ padded: SampleShape; maxLength: number; neverCuts: boolean; cutsAtUsualLength?: true }> {
  const { sequenceLength } = parameters;
  if (sequenceLength !== undefined) return { padded: { sequenceLength }, maxLength: sequenceLength, neverCuts: false };
  const contextLength = await withinContext(Infinity, parameters);
  const usual = Math.min(isText ? maxTextLength : maxRowLength, contextLength, cutLength ?? Infinity);
  const needed = Math.min(usual, roundedUp(Math.max(...corpora.map(longestOf))));
  if (cutLength !== undefined) return { padded: { sequenceLength: needed }, maxLength: usual, neverCuts: false };

  const rowLengths = corpora.map(rowLengthsOf);
  const hasLongRows = rowLengths.some((lengths) => lengths.some((length) => length > usual));
  // Whole rows might not fit the memory with which the job has run so far.
  if (hasLongRows && (await resumedDefaults()).cutsAtUsualLength) {
    noteNewDefault(`a new job cuts no row, but this one keeps sequenceLength: ${usual} until you set another`);
    return { padded: { sequenceLength: needed }, maxLength: usual, neverCuts: false, cutsAtUsualLength: true };
  }
  const longest = longestToFit(rowLengths, usual, contextLength);
  const fitted = longest === undefined ? needed : Math.min(contextLength, roundedUp(longest));
  return { padded: { sequenceLength: fitted }, maxLength: Math.max(usual, fitted), neverCuts: true };
}

function shorterLengthsFor(corpora: readonly Corpus[], { sequenceLength }: SampleShape) {
  // A dataset is refused if no row keeps a trained token, and both sides of a pair need one.
  const minLengthOf = (corpus: Corpus) =>
    (hasPairs(corpus) ? 2 : 1) * corpus.firstLabels.reduce((least, at) => Math.min(least, at), Infinity);
  const shorter = shorterLengthsOf(corpora.map(rowLengthsOf), Math.max(...corpora.map(minLengthOf)), sequenceLength);
  return shorter.filter((each) => !mayReturnNanWithMask(each.sequenceLength));
}

/** Returns the hashes that split each corpus. A row above `maxLength` has none, so that it is never held out. */
function splitHashesOf(
  parameters: Parameters,
  corpora: readonly Corpus[],
  key: unknown,
  maxLength: number,
): Float64Array[] {
  if (parameters.validationData !== undefined || parameters.validationSplit === 0)
    return corpora.map(({ splitHashes }) => splitHashes);
  return sharedAcrossThreads(JSON.stringify(['grouped hashes', key]), () => {
    const grouped = groupedHashes(corpora);
    if (grouped.some((hashes, at) => hashes.some((hash, row) => !Object.is(hash, corpora[at]!.splitHashes[row]))))
      noteNewDefault(
        'pairs with one prompt share a split, and chats with different system messages need not, so validation may have rows that were trained',
      );
    for (const [at, hashes] of grouped.entries())
      rowLengthsOf(corpora[at]!).forEach((length, row) => length > maxLength && (hashes[row] = Number.NaN));
    return grouped;
  });
}

/** Adds up a classifier's labels over all sources. */
function classStatisticsOf(corpora: readonly Corpus[]) {
  const rows = new Map<string, number>();
  const highest = new Map<string, number>();
  for (const { labels, labelStatistics } of corpora) {
    for (const [at, label] of labels.entries()) {
      rows.set(label, (rows.get(label) ?? 0) + labelStatistics[at]!.rows);
      highest.set(label, Math.max(highest.get(label) ?? 0, labelStatistics[at]!.highestHash));
    }
  }
  // Only a class needs a row in the training split. Lists of labels and scores may all differ.
  const hasClasses = highest.keys().every(isClass);
  return { rows, highestHashes: hasClasses ? [...highest.values()] : [] };
}

type PartsOf = (split: Split, shape: SampleShape) => { corpus: Corpus; options: SampleOptions }[];

/** Lowers the rows per sample if packing would leave too few steps. The model's own limit can stay as it is. */
function withEnoughSteps(partsOf: PartsOf, shape: SampleShape, key: unknown): SampleShape {
  const { length } = dataScope();
  const samplesWith = (maxDocuments: number) =>
    partsOf('training', { ...shape, maxDocuments }).reduce(
      (sum, { corpus, options }) => sum + countPacked(corpus, options),
      0,
    );
  const maxDocuments = sharedAcrossThreads(
    JSON.stringify(['looser packing', key, shape]),
    () => length && looserPacking(length, shape.maxDocuments ?? shape.sequenceLength, samplesWith),
  );
  if (maxDocuments === undefined) return shape;
  const message = `a sample holds at most ${formatCount(maxDocuments, 'row')}, so that the job has enough steps`;
  addSummary(`training data: ${message}`);
  noteNewDefault(message, 'set packing: true');
  return { ...shape, maxDocuments };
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
const otherPromptColumns = ['prompt', 'input', 'context', 'history', 'messages', 'conversations'];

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
function commonShape(partsOf: PartsOf, padded: SampleShape, maxLength: number): SampleShape {
  const [largest, ...others] = partsOf('training', padded).sort((a, b) => tokensOf(b.corpus) - tokensOf(a.corpus));
  const { sequenceLength, maxDocuments } = packedShape(largest!.corpus, largest!.options, maxLength);
  if (hasPairs(largest!.corpus)) others.push(...partsOf('validation', padded));
  const limits = others.map(
    ({ corpus, options }) => packedShape(corpus, { ...options, sequenceLength }, sequenceLength).maxDocuments,
  );
  const most = Math.max(...[maxDocuments, ...limits].map((limit) => limit ?? Infinity));
  if (most < Infinity) return { sequenceLength, maxDocuments: most };
  if (!largest!.corpus.isScored) return { sequenceLength, maxDocuments: undefined };
  // A model that scores rows has an output for each, and so needs a limit. Twice the mean leaves little padding.
  const { ends } = largest!.corpus;
  const meanLength =
    ends.reduce((sum, end, at) => sum + Math.min(end - (ends[at - 1] ?? 0), sequenceLength), 0) / ends.length;
  return { sequenceLength, maxDocuments: Math.ceil((2 * sequenceLength) / meanLength) };
}

const tokensOf = ({ ends }: Corpus) => ends.at(-1) ?? 0;

/** The length of the longest sequence or preference pair. */
function longestOf(corpus: Corpus): number {
  const { ends } = corpus;
  if (hasPairs(corpus)) return rowLengthsOf(corpus).reduce((most, length) => Math.max(most, length), 0);
  return ends.reduce((most, end, at) => Math.max(most, end - (ends[at - 1] ?? 0) - 1), 0);
}

/** Rounds a length up to suit tensor cores and cuDNN. */
function roundedUp(longest: number): number {
  const multiple = longest > 256 ? 64 : 8;
  const length = multiple * Math.max(1, Math.ceil(longest / multiple));
  return mayReturnNanWithMask(length) ? length + multiple : length;
}

async function withinContext(length: number, parameters: Parameters): Promise<number> {
  const { config } = await openModel(parameters);
  return Math.min(length, contextLengthOf(config) ?? Infinity);
}

import { z } from 'zod';
import { includesHash, sortedHashes } from '../data/content-split.ts';
import { type Corpus, usesChatTemplate } from '../data/corpus/corpus.ts';
import { hasPairs, rowLengthsOf, type SampleOptions } from '../data/corpus/samples.ts';
import { type CorpusOptions, openCorpus, refuseUnclearColumns } from '../data/corpus/text-dataset.ts';
import { refuseUnclearNumbers } from '../data/files/decimal-commas.ts';
import { type DataFile, type FileRole, openFiles } from '../data/files/files.ts';
import { textExtensions } from '../data/files/rows.ts';
import type { Task } from '../data/labels/task.ts';
import { checksumOf, digestOf, nameOf, registerInput } from '../data/opened-inputs.ts';
import type { DataPlan, PlannedData } from '../data/plan/data-plan.ts';
import { contentDigestOf } from '../data/plan/evaluated-rows.ts';
import { pickRowLengths } from '../data/plan/row-lengths.ts';
import {
  type Part,
  planLength,
  planShape,
  type SampleShape,
  type ShapeSettings,
  shorterLengthsOf,
  usualLengths,
} from '../data/plan/sample-shape.ts';
import { type Division, divide, groupedHashes, type Split, type SplitRule, splitOf } from '../data/plan/split.ts';
import type { ScoredDataset } from '../data/results/row-result.ts';
import { addSummary, dataScope, sharedAcrossThreads, type TrainingText } from '../data/scope.ts';
import { formatCount } from '../format.ts';
import type { BuildOptions } from '../models/hugging-face/build-model.ts';
import { causalModelTypes, contextLengthOf, modelError } from '../models/hugging-face/config.ts';
import { internalsOf } from '../models/hugging-face/from-pretrained.ts';
import { isTextClassifier } from '../models/hugging-face/select-head.ts';
import type { IndexedDataset } from '../program/define.ts';
import type { Tokenizer } from '../program/tokenizer.ts';
import { fineTuningParameters, openModel, validationSizeOf } from './fine-tuning.ts';
import { agreedPlan, planOf, planOfContent, reportedSplit } from './shared-plan.ts';
import { describeSource, locationOf, mixture, type Source, sourceParameters } from './sources.ts';

/*
 * The way of a row in the four text programs: `locate` finds the files, `openCorpus` reads and tokenizes them, `decide`
 * makes the data plan, `partsOf` splits the rows, and the program's `samples` packs them.
 */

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
export type TextParameters = Parameters;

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
  const { classifier, isDecoder } = internalsOf(model).classes;
  if (classifier?.endsWith('ForSequenceClassification')) return { model, isDecoder };
  const problem = `transformers has no …ForSequenceClassification for the type ${String(model.config['model_type'])}, so it could not load the result`;
  throw modelError(parameters.model, `${problem}; choose a classifier from docs/reference/models.md#supported-models`);
}

export const openChatTokenizer = async (parameters: Parameters) => (await openLanguageModel(parameters)).tokenizer;

/** The options of `build` for samples that hold pairs, each side of which is a sequence of its own. */
export async function pairOptions(parameters: Parameters, sequenceLength: number): Promise<BuildOptions> {
  return { sequenceLength, packed: true, maxDocumentLength: Math.min(sequenceLength, await contextOf(parameters)) };
}

interface LocatedSource {
  source: Source;
  files: DataFile[];
  options: CorpusOptions;
  isValidation: boolean;
  /** Tells the source from the others in messages. Empty if it is the only one. */
  suffix: string;
  /** The same for the results of its rows. */
  origin: { source: number; sourceName: string } | undefined;
}

export interface OpenedSource extends LocatedSource {
  corpus: Corpus;
  tokenizer: Tokenizer;
}

export interface TextPart extends OpenedSource, Part {
  /** The name of the part in messages, such as `training data`. */
  name: string;
}

export type TextPlan = DataPlan & SampleShape & { split: SplitRule };

/** The sources of `data` and then those of `validationData`, with their rows in each split. */
export interface OpenedText extends Record<Split, TextPart[]> {
  sources: OpenedSource[];
}

interface TextProgram<P> {
  corpusOptions: (parameters: P) => Promise<CorpusOptions>;
  settings: (parameters: P) => Promise<Pick<ShapeSettings, 'packing' | 'cutLength'>>;
  /** Decides a classifier's task, on which the split depends. */
  task?: (parameters: P, sources: readonly OpenedSource[], kept: DataPlan) => Promise<Task>;
  /** Makes the further decisions that only this program needs. */
  decide?: (parameters: P, text: OpenedText, kept: DataPlan) => Promise<DataPlan>;
  /** Returns the function that turns each part of `split` into samples. */
  samples: (
    parameters: P,
    plan: TextPlan,
    text: OpenedText,
    split: Split,
  ) => Promise<(part: TextPart, options: SampleOptions) => ScoredDataset>;
}

/** Builds a text program's functions for its data. */
export function textData<P extends Parameters>(program: TextProgram<P>) {
  const locate = async (parameters: P, plan: DataPlan) =>
    await locateSources(parameters, await program.corpusOptions(parameters), plan);
  const open = async (parameters: P, plan: DataPlan): Promise<OpenedSource[]> =>
    await Array.fromAsync(await locate(parameters, plan), async (located) => ({
      ...located,
      ...(await openCorpus(located.files, located.options)),
    }));

  async function decide(parameters: P, kept: DataPlan, sources: OpenedSource[]): Promise<TextPlan> {
    const corpora = sources.map(({ corpus }) => corpus);
    if (kept.layouts === undefined) {
      for (const corpus of corpora) refuseUnclearColumns(corpus, true);
      refuseUnclearNumbers(corpora.flatMap(({ numbers }) => numbers));
    }
    const digests = sources.flatMap(({ corpus, isValidation }) =>
      isValidation ? [] : contentDigestOf(corpus.splitHashes),
    );
    const content = planOfContent(parameters, await openModel(parameters), digests);
    const settings = {
      ...(await program.settings(parameters)),
      sequenceLength: parameters.sequenceLength,
      contextLength: await contextOf(parameters),
      length: dataScope().length,
      keepsOutliers: content.evaluated?.size === 0,
    };
    const task = await program.task?.(parameters, sources, kept);
    const { split = task === undefined || task.reading === 'score' ? 'byGroup' : 'byClass' } = kept;
    const needed = planLength(settings, corpora, kept);
    const partsAt = (sequenceLength: number) =>
      partsOf(parameters, sources, { ...needed, ...content, sequenceLength, split });
    const rows = digestOf(corpora.map(({ checksum, numRows }) => [checksum, numRows]));
    const shape = planShape(settings, needed, partsAt, { ...kept, hasSameRows: rows === kept.rows });
    const layouts = corpora.map(({ formats, hasChats }) => ({ formats, hasChats }));
    const own = await program.decide?.(parameters, partsAt(shape.sequenceLength), kept);
    const sourceDigests = corpora.map(({ checksum, numRows }) => digestOf([checksum, numRows]));
    return { ...own, ...content, rows, sourceDigests, layouts, ...shape, split, ...(task && { task }) };
  }

  async function dataset(wanted: Split, parameters: P): Promise<IndexedDataset & { planned: PlannedData }> {
    let sources: OpenedSource[] | undefined;
    const plan = await agreedPlan(parameters, async (kept) =>
      decide(parameters, kept, (sources = await open(parameters, kept))),
    );
    sources ??= await open(parameters, plan);
    const text = partsOf(parameters, sources, plan);
    // An evaluation trains nothing, but takes the shapes of its step from the training data.
    const split = plan.evaluated ? 'validation' : wanted;
    const contentSplit = reportedSplit(text.division, 'row', plan);
    const samplesOf = await program.samples(parameters, plan, text, split);
    const trainingDocuments = split === 'training' ? plan.trainingDocuments : null;
    if (trainingDocuments !== null)
      addSummary(
        `training data: a sample holds at most ${formatCount(trainingDocuments, 'row')}, so that the job has enough steps`,
      );
    const maxDocuments = trainingDocuments ?? plan.maxDocuments ?? undefined;
    registerInput('rows', () => digestOfRows(text[split], split));
    const parts = text[split].map((part) => ({
      dataset: samplesOf(part, { ...sampleOptionsOf(part, split, text, plan), maxDocuments }),
      weight: part.weight,
      origin: part.origin,
    }));
    const planned = { plan, split: contentSplit, text: await describeText(parameters, sources, plan) };
    return { ...mixture(`${split} data`, parts), planned };
  }

  return {
    locate,
    /** Returns the plan, with the shape that the model is built for. */
    async plan(parameters: P) {
      const plan = await planOf(parameters, async (kept) => decide(parameters, kept, await open(parameters, kept)));
      const assumedLength = parameters.sequenceLength ?? Math.min(usualLengths.text, await contextOf(parameters));
      const shape = {
        sequenceLength: plan.sequenceLength ?? assumedLength,
        maxDocuments: plan.maxDocuments ?? undefined,
      };
      return { ...plan, shape };
    },
    training: ({ parameters }: { parameters: P }) => dataset('training', parameters),
    validation: ({ parameters }: { parameters: P }) => dataset('validation', parameters),
  };
}

const contextOf = async (parameters: Parameters): Promise<number> =>
  contextLengthOf((await openModel(parameters)).config) ?? Infinity;

/** Lists the files of each source. Those of `validationData` are left out of a folder of `data`. */
async function locateSources(
  parameters: Parameters,
  common: CorpusOptions,
  { layouts }: DataPlan,
): Promise<LocatedSource[]> {
  const list = (sources: readonly Source[], role: FileRole) =>
    Array.fromAsync(sources, async (source, at) => {
      const name = (source.subset ?? source.split) ? source.path : nameOf(source.path);
      const files = await openFiles(locationOf(source), textExtensions, {}, role);
      const suffix = sources.length > 1 ? ` ${at + 1} (${name})` : '';
      const origin = sources.length > 1 ? { source: at + 1, sourceName: name } : undefined;
      return { source, files, suffix, origin, isValidation: role.isValidation === true };
    });
  const validationData = await list(parameters.validationData ?? [], { isValidation: true });
  const heldOut = validationData.flatMap(({ files }) => files.map(({ name }) => name));
  return [...(await list(parameters.data, { heldOut })), ...validationData].map((located, at) => {
    const { format, columns, maxRows } = located.source;
    // A source's own format keeps its strings plain, in a mixture whose other sources need the template.
    const appliesTemplate = parameters.chatTemplate !== undefined && format !== 'prompt-completion';
    const own = { format: format ?? common.format, columns, maxRows, appliesTemplate, layout: layouts?.[at] };
    return { ...located, options: { ...common, ...own, isBuiltin: true } };
  });
}

/** Splits the rows. That happens before packing, so no row is in both training and validation data. */
function partsOf(
  parameters: Parameters,
  sources: OpenedSource[],
  {
    split: rule,
    cutsRows,
    usualLength,
    sequenceLength,
    evaluated,
  }: Omit<TextPlan, 'maxDocuments' | 'trainingDocuments'>,
): OpenedText & { division: Division } {
  const data = dividedAmong(sources, evaluated);
  const corpora = data.map(({ corpus }) => corpus);
  const size = evaluated?.size ?? validationSizeOf(parameters);
  const maxLength = cutsRows ? Infinity : Math.max(usualLength, sequenceLength);
  const key = ['division', corpora.map(({ checksum, numRows }) => [checksum, numRows]), size, rule, maxLength];
  const division = sharedAcrossThreads(JSON.stringify(key), () => {
    if (size === 0 || rule === 'byRow') return divide(corpora, size, rule, 'row');
    const tables = groupedHashes(corpora).map((splitHashes, at) => {
      // A row that is left out for its length has no hash, so that it is never held out.
      for (const [row, length] of rowLengthsOf(corpora[at]!).entries())
        if (length > maxLength) splitHashes[row] = Number.NaN;
      return { ...corpora[at]!, splitHashes };
    });
    return divide(tables, size, rule, 'row');
  });
  const partsIn = (split: Split) =>
    data.flatMap((opened, at): TextPart[] => {
      if (split === 'validation' && size === 0) return [];
      const hashes = division.hashes[at]!;
      const includes = (row: number) => splitOf(division, hashes[row]!) === split;
      const weight = split === 'training' ? opened.source.weight : undefined;
      // A small source may have all its rows in the other split. It is then left out, unless it has a weight to fill.
      const isInOtherSplit = hashes.length > 0 && !hashes.some((_, row) => includes(row));
      return isInOtherSplit && weight === undefined
        ? []
        : [{ ...opened, name: `${split} data${opened.suffix}`, includes, weight }];
    });
  const whole = sources
    .filter(({ isValidation }, at) => isValidation || evaluated?.uses[at] === 'all')
    .map((opened) => ({
      ...opened,
      name: `validation data${opened.suffix}`,
      includes: () => true,
      weight: opened.isValidation ? opened.source.weight : undefined,
    }));
  const placeOf = (part: TextPart) => sources.findIndex(({ files }) => files === part.files);
  const validation = [...whole, ...partsIn('validation')].sort((a, b) => placeOf(a) - placeOf(b));
  return { sources, division, training: evaluated ? validation : partsIn('training'), validation };
}

/** The sources of `data`, except those of an evaluation that need no split. */
function dividedAmong(sources: readonly OpenedSource[], evaluated: DataPlan['evaluated']): OpenedSource[] {
  const uses = evaluated?.uses ?? [];
  return sources.filter(({ isValidation }, at) => !isValidation && uses[at] !== 'all' && uses[at] !== 'unused');
}

function sampleOptionsOf(
  { name, files, tokenizer, includes, corpus, isValidation }: TextPart,
  split: Split,
  { sources, division }: OpenedText & { division: Division },
  { sequenceLength, cutsRows, evaluated }: TextPlan,
): SampleOptions {
  const options = { name, files: files.map((file) => file.name), tokenizer, padId: 0, includes, sequenceLength };
  if (!isValidation) return { ...options, neverCuts: !cutsRows, isHeldOut: split === 'validation' && !evaluated };
  const prompts = sortedHashes(dividedAmong(sources, evaluated).map((each) => each.corpus.promptHashes));
  const trainedRows = corpus.splitHashes.filter((hash) => includesHash(division.sorted, hash)).length;
  const trainedPrompts = corpus.promptHashes.filter((hash) => includesHash(prompts, hash)).length;
  return { ...options, neverCuts: !cutsRows, trainedRows, trainedPrompts };
}

/** Describes the rows of a split for the fingerprint of the data. */
function digestOfRows(parts: readonly TextPart[], split: Split): unknown {
  const hashes = parts.map(({ corpus, includes }) => corpus.rowHashes.filter((_, row) => includes(row)));
  // The held-out data remains the same if its rows are reordered, or moved to another source.
  if (split === 'validation' && !parts[0]!.isValidation) return checksumOf(sortedHashes(hashes));
  return parts.map(({ weight }, at) => [checksumOf(hashes[at]!), weight]);
}

async function describeText(
  parameters: Parameters,
  sources: readonly OpenedSource[],
  { sequenceLength, task }: TextPlan,
): Promise<TrainingText> {
  const data = sources.filter(({ isValidation }) => !isValidation);
  const hasRows = task === undefined && data.some(({ corpus }) => corpus.formats.join() !== 'text');
  const corpora = sources.map(({ corpus }) => corpus);
  const isForEncoder = task !== undefined && !(await openScorer(parameters)).isDecoder;
  return {
    rowLengths: isForEncoder ? pickRowLengths(corpora, sequenceLength) : undefined,
    hasChats: data.some(({ corpus }) => usesChatTemplate(corpus)),
    plainSources: plainSourcesAmong(data),
    shorterLengths: hasRows ? shorterLengthsOf(corpora, sequenceLength) : undefined,
  };
}

function plainSourcesAmong(data: readonly OpenedSource[]): NonNullable<TrainingText['plainSources']> {
  return data.flatMap(({ source, options: { format }, corpus, tokenizer }, at) => {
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

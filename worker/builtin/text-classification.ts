import { z } from 'zod';
import { pairColumn } from '../data/corpus/classified-rows.ts';
import type { Corpus } from '../data/corpus/corpus.ts';
import { classifiedSamples } from '../data/corpus/scored-samples.ts';
import { indicesOf, noLabel } from '../data/labels/class-labels.ts';
import { normalizedLabel } from '../data/labels/class-names.ts';
import { listFormats } from '../data/labels/label-readings.ts';
import { labelSizesOf, labelsOf, unlistedLabelsOf, withItemsOfLists } from '../data/labels/label-table.ts';
import { targetsOf } from '../data/labels/label-targets.ts';
import { planTask, type SavedTask, type Task } from '../data/labels/task.ts';
import { sourceOf } from '../data/tokenizer/tokenizer.ts';
import { ProgramError } from '../errors/program-error.ts';
import { pretrainedLabels } from '../models/hugging-face/build-model.ts';
import type { Json } from '../models/hugging-face/config.ts';
import { internalsOf } from '../models/hugging-face/from-pretrained.ts';
import { isTextClassifier, labelsOfConfig } from '../models/hugging-face/select-head.ts';
import { defineTraining, type Loss, type Metrics } from '../program/define.ts';
import { numericLabelsSchema, problemTypes } from '../program/pretrained.ts';
import {
  buildOptions,
  checkCombinations,
  classesParameter,
  maxSkippedSamples,
  optimizer,
  validationSchedule,
  warnOfUnvalidatedClasses,
} from './fine-tuning.ts';
import { onlyEvaluates } from './shared-plan.ts';
import { type OpenedSource, openScorer, type TextPart, textData, textParameters } from './text.ts';

const schema = textParameters.extend({
  textColumn: z.string('must name one column; the second text of a pair is textPairColumn').default('text'),
  textPairColumn: z.union([z.string().min(1), z.literal(false)], "must be a column's name, or false").optional(),
  labelColumn: z
    .string('must name one column; if each label has a column, join such columns into one of lists')
    .default('label'),
  classes: classesParameter,
  numericLabels: numericLabelsSchema.optional(),
  problemType: z.enum(problemTypes).optional(),
  listFormat: z.enum(listFormats).optional(),
  packing: z.boolean().optional(),
});
type Parameters = z.output<typeof schema>;

const data = textData<Parameters>({
  async corpusOptions(parameters) {
    const { textColumn, labelColumn, textPairColumn, problemType, classes } = parameters;
    const { model } = await openScorer(parameters);
    const names = (classes ?? pretrainedLabels(model.config) ?? []).map(normalizedLabel);
    return {
      tokenizer: model.tokenizer,
      format: 'classification',
      column: textColumn,
      labels: { column: labelColumn, pairColumn: textPairColumn, problemType, hasClasses: classes !== undefined },
      knownLabels: classes
        ? { names: [...names, ...indicesOf(classes), noLabel], areAll: true }
        : { names, areAll: false },
    };
  },
  async settings(parameters) {
    const { isDecoder } = await openScorer(parameters);
    return { packing: isDecoder && parameters.packing, cutLength: await modelMaxLength(parameters) };
  },
  async task(parameters, sources, kept) {
    if (kept.layouts === undefined) for (const source of sources) refuseUnusedPair(parameters, source);
    const { model, isDecoder } = await openScorer(parameters);
    const { config } = model;
    const outputs = isTextClassifier(config) ? labelsOfConfig(config) : [];
    const names = outputs.length > 0 ? (pretrainedLabels(config) ?? []) : [];
    const head = {
      outputs,
      names,
      problemType: config['problem_type'],
      hasBias: !isDecoder,
      scale: internalsOf(model).scoreScale,
      numericLabels: internalsOf(model).lineage.numericLabels,
    };
    const [training, validation] = tablesOf(sources);
    const request = {
      labelColumn: parameters.labelColumn,
      classes: parameters.classes,
      numericLabels: parameters.numericLabels,
      problemType: parameters.problemType,
      listFormat: parameters.listFormat,
      where: `column ${parameters.labelColumn} of ${parameters.data.map(({ path }) => path).join(', ')}`,
      labels: labelsOf(training, validation),
      unlistedLabels: unlistedLabelsOf(training),
      unlistedValidationLabels: unlistedLabelsOf(validation),
      hasNewSources: kept.layouts === undefined,
      scores: training.map(({ scores }) => scores),
      twins: training.find(({ twins }) => twins)?.twins,
      head,
      isCut: isCut(parameters),
      onlyEvaluates: onlyEvaluates(),
    };
    const task = planTask(request, kept.task);
    if (kept.layouts === undefined && task.reading === 'score')
      for (const source of sources) refuseHiddenScores(source);
    return task;
  },
  async samples(parameters, plan, text, split) {
    const { outputs, spellings: classes = outputs, problemType, reading, numericLabels } = plan.task as Task;
    const written = withItemsOfLists(labelsOf(...tablesOf(text.sources)));
    const areClassesGiven = parameters.classes !== undefined;
    const common = {
      problemType,
      reading,
      classes,
      areClassesGiven,
      written,
      labelColumn: parameters.labelColumn,
      isCut: isCut(parameters),
      onlyEvaluates: plan.evaluated !== undefined,
      numericLabels,
      isReadingGiven: parameters.numericLabels !== undefined,
    };
    const targetsIn = ({ corpus, name }: TextPart) =>
      targetsOf({ ...common, source: corpus, scores: corpus.scores, name });
    const sizesIn = (part: TextPart) => targetsIn(part).classSizes?.(labelSizesOf(part.corpus, part.includes)) ?? [];
    const maxLength = await modelMaxLength(parameters);
    const slots = (await openScorer(parameters)).isDecoder ? (plan.maxDocuments ?? 1) : undefined;
    return (part, options) => {
      const targets = targetsIn(part);
      if (options.sequenceLength > maxLength)
        targets.doubts.push(
          `a pipeline with truncation cuts texts at the tokenizer's model_max_length; set sequenceLength to ${maxLength}`,
        );
      const dataset = classifiedSamples(part.corpus, options, targets, slots, { problemType, outputs });
      if (split === 'validation' && part === text.validation.at(-1)) {
        const sizes = { training: text.training.map(sizesIn), validation: text.validation.map(sizesIn) };
        warnOfUnvalidatedClasses(parameters, 'row', classes, sizes);
      }
      return { ...dataset, classes: outputs };
    };
  },
});

/** Fine-tunes a model on rows with one text or two, and with a class, several labels or a score. */
export default defineTraining({
  parameters: schema.superRefine(checkCombinations),
  model: async (tf, parameters) => {
    const { model, isDecoder } = await openScorer(parameters);
    const { shape, task, usualLength } = await data.plan(parameters);
    const { outputs, problemType, scale, hasNewHead }: SavedTask = task ?? assumedTask(parameters);
    const packing = isDecoder && { packed: true, maxDocuments: shape.maxDocuments ?? 1 };
    const hasPairs = parameters.textPairColumn ?? parameters.data.some(({ columns }) => columns?.[pairColumn]);
    return model.build(tf, {
      scoredInputs: { kinds: [hasPairs ? 'textPair' : 'text'], maxLength: usualLength },
      ...shape,
      ...packing,
      labels: outputs,
      problemType,
      scoreScale: scale,
      ...(hasNewHead && { head: 'new' }),
      ...buildOptions(parameters),
    });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  objectiveOf,
  optimizer,
  data: data.training,
  maxSkippedSamples,
  validation: {
    data: data.validation,
    onStart: true,
    schedule: validationSchedule,
    rowOutputs: 'scores',
  },
});

/** As in transformers, the model's `problem_type` decides the loss. */
function objectiveOf(config: Json): { loss: Loss; metrics: Metrics } {
  if (config['problem_type'] === 'regression')
    return { loss: 'meanSquaredError', metrics: ['meanAbsoluteError', 'pearsonCorrelation'] };
  if (config['problem_type'] === 'single_label_classification')
    return { loss: 'sparseSoftmaxCrossEntropy', metrics: ['accuracy', 'macroF1Score', 'confusionMatrix'] };
  const hasOneLogit = labelsOfConfig(config).length === 1;
  return {
    loss: 'sigmoidCrossEntropy',
    metrics: hasOneLogit ? ['accuracy', 'f1Score', 'auc'] : ['f1Score', 'macroF1Score'],
  };
}

/** The number of tokens to which a pipeline of transformers truncates a text. */
async function modelMaxLength(parameters: Parameters): Promise<number> {
  const settings = sourceOf((await openScorer(parameters)).model.tokenizer)?.config?.settings;
  const length = settings?.['model_max_length'] ?? settings?.['max_len'];
  return typeof length === 'number' && length >= 2 ? Math.floor(length) : Infinity;
}

const isCut = (parameters: Parameters) => parameters.data.some(({ maxRows }) => maxRows !== undefined);

/** Stands in if the data cannot be read, so that a dry run can still build a model. */
function assumedTask({ classes, problemType = 'single_label_classification', labelColumn }: Parameters) {
  return { problemType, outputs: classes ?? (problemType === 'regression' ? [labelColumn] : ['LABEL_0', 'LABEL_1']) };
}

function tablesOf(sources: readonly OpenedSource[]): [training: Corpus[], validation: Corpus[]] {
  const corporaOf = (isValidation: boolean) =>
    sources.flatMap((each) => (each.isValidation === isValidation ? each.corpus : []));
  return [corporaOf(false), corporaOf(true)];
}

/** The names that popular datasets give to the column with a pair's second text. */
const usualPairColumns = [pairColumn, 'hypothesis', 'sentence2', 'question2', 'text2'];

function refuseUnusedPair({ textPairColumn }: Parameters, { source, corpus }: OpenedSource): void {
  const unused = corpus.unused.find((name) => usualPairColumns.includes(name.toLowerCase()));
  if (unused === undefined || (textPairColumn ?? source.columns?.[pairColumn]) !== undefined) return;
  const advice = `to classify both texts, set textPairColumn: ${unused}; to ignore it, set textPairColumn: false`;
  throw new ProgramError('badData', `the column ${unused} looks like the second text of a pair; ${advice}`);
}

/** Published test splits hide their labels behind -1. */
function refuseHiddenScores({ source, corpus: { scores } }: OpenedSource): void {
  if (scores.length === 0 || scores.some((score) => score !== -1)) return;
  const advice = 'if that means no label, use a split that has scores; if it is a score, add rows with other scores';
  throw new ProgramError('badData', `all rows of ${source.path} have the label -1; ${advice}`);
}

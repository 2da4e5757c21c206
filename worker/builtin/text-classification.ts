import { z } from 'zod';
import { pairColumn } from '../data/corpus/classified-rows.ts';
import { classifiedSamples } from '../data/corpus/scored-samples.ts';
import { normalizedLabel } from '../data/labels/class-names.ts';
import { indicesOf, noLabel } from '../data/labels/label-lookup.ts';
import { listFormats } from '../data/labels/label-readings.ts';
import type { SavedTask } from '../data/labels/task.ts';
import { sourceOf } from '../data/tokenizer/tokenizer.ts';
import { pretrainedLabels } from '../models/hugging-face/build-model.ts';
import type { Json } from '../models/hugging-face/config.ts';
import { isTextClassifier, labelsOfConfig } from '../models/hugging-face/select-head.ts';
import { defineTraining, type Loss, type Metrics } from '../program/define.ts';
import { numericLabelsSchema, problemTypes } from '../program/pretrained.ts';
import {
  checkCombinations,
  classesParameter,
  historyOfHead,
  maxSkippedSamples,
  optimizer,
  validationSchedule,
} from './fine-tuning.ts';
import { openScorer, textData, textParameters } from './text.ts';

const schema = textParameters.extend({
  textColumn: z
    .string('must name one column; the second text of a pair is textPairColumn')
    .default('text')
    .describe('The column with the text.'),
  textPairColumn: z
    .union([z.string().min(1), z.literal(false)], "must be a column's name, or false")
    .optional()
    .describe('The column with the second text, or `false`. One source can set `columns: { text_pair: NAME }`.'),
  labelColumn: z
    .string('must name one column; if each label has a column, join such columns into one of lists')
    .default('label')
    .describe('The column with the class, the list or the score. A class is a name from `classes`, or its index.'),
  classes: classesParameter.describe(
    'The names of the classes, or of the numbers in each list. Default: from the data.',
  ),
  numericLabels: numericLabelsSchema
    .optional()
    .describe(
      '`names` or `indices`: what a label such as 1 is, if the classes are numbers too. Default: from the data ' +
        'and the model.',
    ),
  problemType: z
    .enum(problemTypes)
    .optional()
    .describe('`single_label_classification`, `multi_label_classification` or `regression`. Default: from the data.'),
  listFormat: z
    .enum(listFormats)
    .optional()
    .describe(
      '`multi-hot` if a list has a 0 or 1 for each class, and `indices` if it has the numbers of its classes. ' +
        'Default: from the data.',
    ),
  packing: z.boolean().optional().describe("Puts several rows into a decoder's sample. Default: `true`."),
});
type Parameters = z.output<typeof schema>;

const data = textData<Parameters>({
  async corpusOptions(parameters, plan) {
    const { textColumn, labelColumn, textPairColumn, problemType, classes } = parameters;
    const { model } = await openScorer(parameters);
    const names = (classes ?? pretrainedLabels(model.config) ?? []).map(normalizedLabel);
    return {
      tokenizer: model.tokenizer,
      format: 'classification',
      column: textColumn,
      labels: {
        column: labelColumn,
        pairColumn: textPairColumn,
        problemType,
        hasClasses: classes !== undefined,
        keepsEscapes: plan?.task?.keepsEscapes,
      },
      knownLabels: classes
        ? { names: [...names, ...indicesOf(classes), noLabel], areAll: true }
        : { names, areAll: false },
    };
  },
  async facts(parameters) {
    const { model, isDecoder } = await openScorer(parameters);
    const { config } = model;
    const outputs = isTextClassifier(config) ? labelsOfConfig(config) : [];
    const names = outputs.length > 0 ? (pretrainedLabels(config) ?? []) : [];
    const head = { outputs, names, problemType: config['problem_type'], hasBias: !isDecoder, ...historyOfHead(model) };
    const { classes, numericLabels, problemType, listFormat } = parameters;
    return {
      packing: isDecoder && parameters.packing,
      cutLength: await modelMaxLength(parameters),
      classifier: { classes, numericLabels, problemType, listFormat, head },
    };
  },
  async samples(parameters, { task, maxDocuments }, { corpus, options, targets, doubts }) {
    const maxLength = await modelMaxLength(parameters);
    const slots = (await openScorer(parameters)).isDecoder ? (maxDocuments ?? 1) : undefined;
    const truncation = `a pipeline with truncation cuts texts at the tokenizer's model_max_length; set sequenceLength to ${maxLength}`;
    const warnings = options.sequenceLength > maxLength ? [...doubts, truncation] : doubts;
    return classifiedSamples(corpus, options, { targets: targets!, slots, head: task!, warnings });
  },
});

/** Fine-tunes a model on rows with one text or two, and with a class, several labels or a score. */
export default defineTraining({
  parameters: schema.superRefine(checkCombinations),
  model: async (tf, parameters) => {
    const { model, isDecoder } = await openScorer(parameters);
    const { task, usualLength } = (await data.planOf(parameters)) ?? {};
    const shape = await data.shapeOf(parameters);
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
      ...(await data.buildOptionsOf(parameters)),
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

/** Stands in if the data cannot be read, so that a dry run can still build a model. */
function assumedTask({ classes, problemType = 'single_label_classification', labelColumn }: Parameters) {
  return { problemType, outputs: classes ?? (problemType === 'regression' ? [labelColumn] : ['LABEL_0', 'LABEL_1']) };
}

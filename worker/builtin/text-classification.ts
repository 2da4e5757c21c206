import { z } from 'zod';
import { itemsOf } from '../data/corpus/classified-rows.ts';
import { classifiedSamples } from '../data/corpus/scored-samples.ts';
import { normalizedLabel } from '../data/labels/class-names.ts';
import { sourceOf } from '../data/tokenizer/tokenizer.ts';
import { pretrainedLabels } from '../models/hugging-face/build-model.ts';
import type { Json } from '../models/hugging-face/config.ts';
import { isTextClassifier, labelsOfConfig } from '../models/hugging-face/select-head.ts';
import { defineTraining, type Loss, type Metrics } from '../program/define.ts';
import { problemTypes } from '../program/pretrained.ts';
import { indicesOf, noLabel } from './class-labels.ts';
import {
  buildOptions,
  checkCombinations,
  classesParameter,
  maxSkippedSamples,
  optimizer,
  recordClassSizes,
  validationSchedule,
  warnOfUnvalidatedClasses,
} from './fine-tuning.ts';
import { listFormats, type Problem, readLabels } from './label-readings.ts';
import { targetsOf } from './label-targets.ts';
import { resumedDefaults, resumedSpellings } from './resumed-job.ts';
import { type Labels, openScorer, textData, textParameters } from './text.ts';
import { classesOfLabels, withItemsOfLists } from './text-classes.ts';

const schema = textParameters.extend({
  textColumn: z.string('must name one column; the second text of a pair is textPairColumn').default('text'),
  textPairColumn: z.union([z.string().min(1), z.literal(false)], "must be a column's name, or false").optional(),
  labelColumn: z
    .string('must name one column; if each label has a column, join such columns into one of lists')
    .default('label'),
  classes: classesParameter,
  problemType: z.enum(problemTypes).optional(),
  listFormat: z.enum(listFormats).optional(),
  packing: z.boolean().optional(),
});
type Parameters = z.output<typeof schema>;

const data = textData<Parameters>({
  corpusOptions: async (parameters) => ({
    tokenizer: (await openScorer(parameters)).model.tokenizer,
    format: 'classification',
    column: parameters.textColumn,
    labels: {
      column: parameters.labelColumn,
      pairColumn: parameters.textPairColumn,
      problemType: parameters.problemType,
      allowed: parameters.classes && [
        ...parameters.classes.map(normalizedLabel),
        ...indicesOf(parameters.classes),
        noLabel,
      ],
    },
  }),
  isPacked: async (parameters) => (await openScorer(parameters)).isDecoder && parameters.packing !== false,
  packsByDefault: ({ packing }) => packing === undefined,
  maxLength: modelMaxLength,
  async samples(corpus, options, parameters, { labels, split, shape }) {
    const { outputs, ...problem } = await taskOf(parameters, labels);
    const { doubts, classSizes, ...targets } = targetsOf({
      ...problem,
      classes: outputs,
      areClassesGiven: parameters.classes !== undefined,
      source: corpus,
      scores: corpus.scores,
      written: problem.reading === 'set' ? withItemsOfLists(labels) : labels,
      name: options.name,
      labelColumn: parameters.labelColumn,
      isCut: isCut(parameters),
    });
    const maxLength = await modelMaxLength(parameters);
    if (options.sequenceLength > maxLength)
      doubts.push(
        `a pipeline with truncation cuts texts at the tokenizer's model_max_length; set sequenceLength to ${maxLength}`,
      );
    const warning = doubts.length > 0 ? doubts.join('; ') : undefined;
    const slots = (await openScorer(parameters)).isDecoder ? (shape.maxDocuments ?? 1) : undefined;
    const { labelSizes, ...dataset } = classifiedSamples(corpus, options, { ...targets, warning }, slots);
    recordClassSizes(split, outputs, classSizes?.(labelSizes) ?? []);
    return { ...dataset, classes: outputs };
  },
});

/** Fine-tunes a model on rows with one text or two, and with a class, several labels or a score. */
export default defineTraining({
  parameters: schema.superRefine(checkCombinations),
  model: async (tf, parameters) => {
    const { model, isDecoder } = await openScorer(parameters);
    const { shape, labels } = await data.describe(parameters);
    const { outputs, problemType } = labels ? await taskOf(parameters, labels) : assumedTask(parameters);
    const packing = isDecoder && { packed: true, maxDocuments: shape.maxDocuments ?? 1 };
    return model.build(tf, { ...shape, ...packing, labels: outputs, problemType, ...buildOptions(parameters) });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  objectiveOf,
  optimizer,
  data: data.training,
  maxSkippedSamples,
  validation: {
    async data({ parameters }) {
      const dataset = await data.validation({ parameters });
      warnOfUnvalidatedClasses(parameters, 'row');
      return dataset;
    },
    onStart: true,
    schedule: validationSchedule,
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

interface Task extends Problem {
  /** The names of the model's outputs. */
  outputs: string[];
}

/** Stands in if the data cannot be read, so that a dry run can still build a model. */
function assumedTask({ classes, problemType = 'single_label_classification', labelColumn }: Parameters) {
  return { problemType, outputs: classes ?? (problemType === 'regression' ? [labelColumn] : ['LABEL_0', 'LABEL_1']) };
}

/** @throws ProgramError if the labels have no reading, or several */
async function taskOf(parameters: Parameters, labels: Labels): Promise<Task> {
  const { classes, labelColumn, problemType, listFormat } = parameters;
  const { config } = (await openScorer(parameters)).model;
  const column = `${labelColumn} of ${parameters.data.map(({ path }) => path).join(', ')}`;
  const ofBase = isTextClassifier(config) ? labelsOfConfig(config) : [];
  // Hayate 0.7 replaced a head with one output, and a job that it has started keeps its classes.
  const keepsOutput = ofBase.length === 1 && ((await resumedDefaults()).classes?.length ?? 1) === 1;
  const hasNames = classes !== undefined || labels.declared.length > 0;
  const baseOutput = keepsOutput ? outputKindOf(config) : undefined;
  const problem = readLabels({ rows: labels.rows, column, problemType, listFormat, hasNames, baseOutput });
  switch (problem.reading) {
    case 'score':
      return { ...problem, outputs: ofBase.length === 1 ? ofBase : [labelColumn] };
    case 'vector': {
      const items = itemsOf(labels.found[0]!);
      const fitsBase = ofBase.length === items.length && config['problem_type'] === problem.problemType;
      return { ...problem, outputs: classes ?? (fitsBase ? ofBase : indicesOf(items)) };
    }
    case 'class':
    case 'set': {
      const written = problem.reading === 'set' ? withItemsOfLists(labels) : labels;
      const request = { column: `column ${column}`, known: pretrainedLabels(config) ?? [], isCut: isCut(parameters) };
      const given = classes ?? (await resumedSpellings([...written.rows.keys()]));
      return { ...problem, outputs: given ?? classesOfLabels(written, request) };
    }
  }
}

const outputKindOf = (config: Json) => (config['problem_type'] === 'regression' ? 'regression' : 'logit');

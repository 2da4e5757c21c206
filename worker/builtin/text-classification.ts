import { z } from 'zod';
import { classNamed, isSameName, normalizedLabel } from '../data/class-names.ts';
import { classifiedSamples } from '../data/text/samples.ts';
import { sourceOf } from '../data/text/tokenizer.ts';
import { ProgramError, textOf } from '../errors/program-error.ts';
import { formatPercent } from '../format.ts';
import { pretrainedLabels } from '../models/hugging-face/build-model.ts';
import { defineTraining } from '../program/define.ts';
import { areIndices, indicesOf, isNumber, mapLabels, noLabel, withoutNoLabel } from './class-labels.ts';
import {
  buildOptions,
  checkCombinations,
  classesLine,
  classesParameter,
  maxSkippedSamples,
  openModel,
  optimizer,
  recordClassSizes,
  refuseAlikeClasses,
  validationSchedule,
  warnOfUnvalidatedClasses,
} from './fine-tuning.ts';
import { resumedSpellings } from './resumed-job.ts';
import { type Labels, textData, textParameters } from './text.ts';

const schema = textParameters.extend({
  textColumn: z.string('must name one column, because Hayate does not classify pairs of sentences').default('text'),
  labelColumn: z.string().default('label'),
  classes: classesParameter,
});
type Parameters = z.output<typeof schema>;

const data = textData<Parameters>({
  corpusOptions: async (parameters) => ({
    tokenizer: (await openEncoder(parameters)).tokenizer,
    format: 'classification',
    column: parameters.textColumn,
    labels: {
      column: parameters.labelColumn,
      allowed: parameters.classes && [
        ...parameters.classes.map(normalizedLabel),
        ...indicesOf(parameters.classes),
        noLabel,
      ],
    },
  }),
  isPacked: () => false,
  maxLength: modelMaxLength,
  async samples(corpus, options, parameters, written, split) {
    const classes = await classesOf(parameters, written);
    const { classOf, doubts } = mapLabels({
      classes,
      areClassesGiven: parameters.classes !== undefined,
      source: corpus,
      written,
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
    const { classSizes, ...dataset } = classifiedSamples(corpus, options, { names: classes, classOf, warning });
    recordClassSizes(split, classes, classSizes);
    return { ...dataset, classes };
  },
});

/** Fine-tunes BERT on rows with a text and its class. */
export default defineTraining({
  parameters: schema.superRefine(checkCombinations),
  model: async (tf, parameters) => {
    const { build } = await openEncoder(parameters);
    const { shape, labels = { found: ['LABEL_0', 'LABEL_1'], rows: new Map(), declared: [], lists: [] } } =
      await data.describe(parameters);
    return build(tf, { ...shape, labels: await classesOf(parameters, labels), ...buildOptions(parameters) });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer,
  data: data.training,
  maxSkippedSamples,
  validation: {
    async data({ parameters }) {
      const dataset = await data.validation({ parameters });
      warnOfUnvalidatedClasses(parameters, 'row');
      return dataset;
    },
    metrics: ['accuracy', 'macroF1Score', 'confusionMatrix'],
    onStart: true,
    schedule: validationSchedule,
  },
});

const openEncoder = (parameters: Parameters) => openModel(parameters, ['bert']);

/** The number of tokens to which a pipeline of transformers truncates a text. */
async function modelMaxLength(parameters: Parameters): Promise<number> {
  const settings = sourceOf((await openEncoder(parameters)).tokenizer)?.config?.settings;
  const length = settings?.['model_max_length'] ?? settings?.['max_len'];
  return typeof length === 'number' && length >= 2 ? Math.floor(length) : Infinity;
}

/** Datasets such as SNLI have a few rows with the label -1. Many such rows may be a class, as in -1, 0 and 1. */
const maxUnlabelledShare = 0.05;

const isCut = (parameters: Parameters) => parameters.data.some(({ maxRows }) => maxRows !== undefined);

/**
 * Returns the class names in label order. If the data's labels match the pretrained model's class names or indices,
 * returns the model's order, so that its classification head can be reused.
 * @throws ProgramError if the labels do not look like classes
 */
async function classesOf(parameters: Parameters, { found, rows, declared, lists }: Labels): Promise<string[]> {
  const given = parameters.classes ?? (await resumedSpellings([...rows.keys()]));
  if (given !== undefined) return given;
  const column = `column ${parameters.labelColumn} of ${parameters.data.map(({ path }) => path).join(', ')}`;
  const refuse = (problem: string, advice: string) => new ProgramError('badData', `${column} ${problem}; ${advice}`);
  const labelled = withoutNoLabel(found);
  const undeclared = labelled.filter((label) => !declared.some((name) => isSameName(name, label)));
  if (declared.length > 0 && undeclared.some(isNumber))
    throw refuse(
      'has class names in some files and numbers in others',
      'list the names in classes, in the order of the numbers',
    );
  const odd = undeclared.find((label) => scoreOrList.test(label));
  if (odd !== undefined)
    throw refuse(
      `has ${textOf(odd)}, which looks like a score or a list, but each row needs one class`,
      'set labelColumn to a column of classes, or list these values in classes',
    );

  const isUnlabelled = labelled.length > 2 && areIndices(labelled);
  const sorted = (isUnlabelled ? labelled : found).toSorted((a, b) => Number(a) - Number(b) || (a < b ? -1 : 1));
  const own = declared.length > 0 ? [...declared, ...undeclared] : sorted;
  // Count the classes that have rows, because a file may name more. A model of one class is always right.
  const present = declared.length > 0 && labelled.length > 0 ? labelled : own;
  if (present.length < 2) {
    const advice = isCut(parameters)
      ? 'remove maxRows or shuffle the file, because its first rows have the same class'
      : 'set labelColumn to a column with at least 2 classes';
    throw refuse(`has only ${textOf(present)}`, advice);
  }
  const known = pretrainedLabels((await openEncoder(parameters)).config) ?? [];
  refuseAlikeClasses(own, column, [known, ...lists]);
  const unlabelledShare = (rows.get(noLabel) ?? 0) / rows.values().reduce((sum, count) => sum + count, 0);
  const areNumbered = declared.length === 0 && labelled.length > 1 && areIndices(labelled);
  if (areNumbered && unlabelledShare > maxUnlabelledShare && !known.includes(noLabel)) {
    const indices = indicesOf(labelled);
    throw refuse(
      `has -1 in ${formatPercent(unlabelledShare)} of the rows, which may mean no label, or be a class`,
      `to drop these rows, set ${classesLine(indices)}; to train them, set ${classesLine([noLabel, ...indices])}`,
    );
  }
  const isAll = (values: string[]) => {
    if (values.length !== own.length) return false;
    const matched = new Set(own.map((name) => classNamed(name, values)));
    return !matched.has(undefined) && matched.size === own.length;
  };
  return isAll(known.map(normalizedLabel)) || (declared.length === 0 && isAll(indicesOf(known))) ? known : own;
}

/** Matches `3.5`, and lists as a CSV file has them: `[0 2]`, `['a', 'b']` or `[]`. */
const scoreOrList = /^-?\d*\.\d+(e[-+]?\d+)?$|^\[\s*(['"\d].*)?\]$/s;

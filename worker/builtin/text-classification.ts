import { z } from 'zod';
import { normalizedLabel } from '../data/text/documents.ts';
import { classifiedSamples } from '../data/text/samples.ts';
import { ProgramError, textOf } from '../errors/program-error.ts';
import { pretrainedLabels } from '../models/hugging-face/build-model.ts';
import { defineTraining } from '../program/define.ts';
import {
  buildOptions,
  checkCombinations,
  maxSkippedSamples,
  openModel,
  optimizer,
  validationSchedule,
} from './fine-tuning.ts';
import { textData, textParameters } from './text.ts';

const schema = textParameters.extend({
  textColumn: z.string().default('text'),
  labelColumn: z.string().default('label'),
  classes: z.array(z.string()).min(2).optional(),
});
type Parameters = z.output<typeof schema>;

/** The label of unlabelled rows in GLUE, SNLI and IMDB. In other datasets, -1 can be a real class. */
const noLabel = '-1';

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
  async samples(corpus, options, parameters, found) {
    const classes = await classesOf(parameters, found);
    const names = classes.map(normalizedLabel);
    const labelled = found.filter((label) => label !== noLabel);
    // The label column holds either class names or class indices.
    const values = labelled.every((label) => names.includes(label)) ? names : indicesOf(classes);
    const classOf = corpus.labels.map((label) => {
      if (values.includes(label)) return values.indexOf(label);
      // The label -1 means "unlabelled" only if every class already occurs in the data under another label. Otherwise
      // -1 might stand for the missing class, so report an error.
      if (label === noLabel && labelled.length === classes.length) return -1;
      const problem = `column ${parameters.labelColumn} of the ${options.name} has ${textOf(label)}, and not ${textOf(values)}`;
      throw new ProgramError('badData', `${problem}; correct it, or list all classes in classes`);
    });
    const isDoubtful = parameters.classes === undefined && names.includes(noLabel) && areIndices(labelled);
    const warning = isDoubtful ? '-1 is trained as a class; set classes, without it if it means no label' : undefined;
    return { ...classifiedSamples(corpus, options, { names: classes, classOf, warning }), classes };
  },
});

/** Fine-tunes BERT on rows with a text and its class. */
export default defineTraining({
  parameters: schema.superRefine(checkCombinations),
  model: async (tf, parameters) => {
    const { build } = await openEncoder(parameters);
    const { shape, labels: found = ['LABEL_0', 'LABEL_1'] } = await data.describe(parameters);
    return build(tf, { ...shape, labels: await classesOf(parameters, found), ...buildOptions(parameters) });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer,
  data: data.training,
  maxSkippedSamples,
  validation: {
    data: data.validation,
    metrics: ['accuracy', 'macroF1Score', 'confusionMatrix'],
    onStart: true,
    schedule: validationSchedule,
  },
});

const openEncoder = (parameters: Parameters) => openModel(parameters, ['bert']);
const indicesOf = (classes: readonly string[]) => classes.map((_, index) => String(index));
const areIndices = (labels: readonly string[]) => indicesOf(labels).every((index) => labels.includes(index));

/**
 * Returns the class names in label order. If the data's labels match the pretrained model's class names or indices,
 * returns the model's order, so that its classification head can be reused.
 * @param labels the distinct labels of the training data
 */
async function classesOf(parameters: Parameters, labels: readonly string[]): Promise<string[]> {
  if (parameters.classes !== undefined) return parameters.classes;
  const labelled = labels.filter((label) => label !== noLabel);
  const found = labelled.length > 2 && areIndices(labelled) ? labelled : labels;
  if (found.length < 2) {
    const problem = `column ${parameters.labelColumn} of ${parameters.data.map(({ path }) => path).join(', ')} has only ${textOf(found)}`;
    throw new ProgramError('badData', `${problem}; set labelColumn to a column with at least 2 classes`);
  }
  const known = pretrainedLabels((await openEncoder(parameters)).config) ?? [];
  const isAll = (values: string[]) => values.length === found.length && found.every((value) => values.includes(value));
  if (isAll(known.map(normalizedLabel)) || isAll(indicesOf(known))) return known;
  return found.toSorted((a, b) => Number(a) - Number(b) || (a < b ? -1 : 1));
}

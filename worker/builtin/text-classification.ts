import { z } from 'zod';
import { sharedAcrossThreads } from '../data/scope.ts';
import { openFiles } from '../data/shards/files.ts';
import { readRows, textExtensions } from '../data/text/rows.ts';
import { classifiedSamples } from '../data/text/samples.ts';
import { pretrainedLabels } from '../model-files/hugging-face/build-model.ts';
import { modelError } from '../model-files/hugging-face/config.ts';
import { defineTraining } from '../program/define.ts';
import { isRecord } from '../program/options.ts';
import { ProgramError } from '../program/program-error.ts';
import { buildOptions, openModel, optimizer } from './fine-tuning.ts';
import { textData, textParameters } from './text.ts';

const schema = textParameters.extend({
  textColumn: z.string().default('text'),
  labelColumn: z.string().default('label'),
  classes: z.array(z.string()).min(2).optional(),
});
type Parameters = z.output<typeof schema>;

const data = textData<Parameters>({
  corpusOptions: async (parameters) => ({
    tokenizer: (await openEncoder(parameters)).tokenizer,
    format: 'classification',
    column: parameters.textColumn,
    labels: { column: parameters.labelColumn, values: await labelValues(parameters) },
  }),
  isPacked: () => false,
  samples: classifiedSamples,
});

/** Fine-tunes BERT on rows with a text and its class. */
export default defineTraining({
  parameters: schema,
  model: async (tf, parameters) => {
    const { build } = await openEncoder(parameters);
    const labels = await classesOf(parameters).catch(placeholderClasses);
    return build(tf, { ...(await data.shape(parameters)), labels, ...buildOptions(parameters) });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer,
  data: async (context) => await withClasses(data.training, context),
  validation: {
    data: async (context) => await withClasses(data.validation, context),
    metrics: ['accuracy', 'macroF1Score', 'confusionMatrix'],
    onStart: true,
    everyEpochs: 1,
  },
});

async function openEncoder(parameters: Parameters) {
  const pretrained = await openModel(parameters);
  const type = String(pretrained.config['model_type']);
  if (type === 'bert') return pretrained;
  throw modelError(parameters.model, `text-classification needs a model of type bert, not ${type}`);
}

/** A job for a cluster must also be validated on a machine that lacks its data. On a worker, `data` then fails. */
function placeholderClasses(error: unknown): string[] {
  for (let cause = error; cause instanceof Error; cause = cause.cause)
    if ('code' in cause && cause.code === 'ENOENT') return ['LABEL_0', 'LABEL_1'];
  throw error;
}

async function withClasses(open: typeof data.training, context: { parameters: Parameters }) {
  return { ...(await open(context)), classes: await classesOf(context.parameters) };
}

/** If the data has the classes of the pretrained head, by name or index, they keep their labels and so the head. */
async function classesOf(parameters: Parameters): Promise<string[]> {
  if (parameters.classes !== undefined) return parameters.classes;
  const found = await valuesInData(parameters);
  const known = pretrainedLabels((await openEncoder(parameters)).config) ?? [];
  const isAll = (values: string[]) => values.length === found.length && found.every((value) => values.includes(value));
  return isAll(known) || isAll(known.map((_, index) => String(index))) ? known : found;
}

/** What the label column holds for each class: its name, or with `classes` perhaps its index. */
async function labelValues(parameters: Parameters): Promise<readonly string[]> {
  const found = await valuesInData(parameters);
  const classes = await classesOf(parameters);
  const indices = classes.map((_, index) => String(index));
  const matches = (values: readonly string[]) => found.filter((value) => values.includes(value)).length;
  return matches(indices) > matches(classes) ? indices : classes;
}

/** More suggest that the column holds something else, such as an id. */
const maxClasses = 10_000;
const scans = new WeakMap<Parameters, Promise<string[]> | string[]>();

/** The distinct labels of the training data, sorted. Corrupt rows are reported when the text is tokenized. */
async function valuesInData(parameters: Parameters): Promise<string[]> {
  const { data: location, labelColumn, classes } = parameters;
  const scan = async () => {
    const values = new Set<string>();
    for (const file of await openFiles(location, textExtensions, {})) {
      for await (const { value: row } of readRows(file, { columns: [labelColumn], sampleBy: 'line', skip() {} })) {
        const value = (isRecord(row) ? row[labelColumn] : undefined) ?? '';
        if (typeof value !== 'object' && value !== '' && values.size <= maxClasses)
          values.add(`${value as string | number}`);
      }
    }
    if (values.size > maxClasses || values.size < (classes === undefined ? 2 : 1)) {
      const problem = `column ${labelColumn} of ${location} has ${values.size > maxClasses ? 'too many' : values.size} distinct values`;
      throw new ProgramError('badBatch', `${problem}; set labelColumn to a column with 2 to ${maxClasses} classes`);
    }
    return [...values].sort((a, b) => Number(a) - Number(b) || (a < b ? -1 : 1));
  };
  if (!scans.has(parameters)) scans.set(parameters, sharedAcrossThreads(`labels ${labelColumn} ${location}`, scan));
  return await scans.get(parameters)!;
}

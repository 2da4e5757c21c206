import { z } from 'zod';
import { includesHash } from '../data/content-split.ts';
import { describeClasses } from '../data/dataset-info.ts';
import { type LabelTable, labelSizesOf } from '../data/labels/label-table.ts';
import { registerInput } from '../data/opened-inputs.ts';
import type { DataPlan, PlannedData } from '../data/plan/data-plan.ts';
import { divide, type Split, splitOf } from '../data/plan/split.ts';
import { classOutcome } from '../data/results/outcomes.ts';
import type { ScoredDataset } from '../data/results/row-result.ts';
import { addSummary, sharedAcrossThreads } from '../data/scope.ts';
import { formatCount } from '../format.ts';
import { pretrainedLabels } from '../models/hugging-face/build-model.ts';
import { modelError } from '../models/hugging-face/config.ts';
import { internalsOf } from '../models/hugging-face/from-pretrained.ts';
import { defineTraining } from '../program/define.ts';
import { numericLabelsSchema } from '../program/pretrained.ts';
import {
  buildOptions,
  checkCombinations,
  classesParameter,
  fineTuningParameters,
  maxSkippedSamples,
  openModel,
  optimizer,
  validationSchedule,
  validationSizeOf,
  warnOfUnvalidatedClasses,
} from './fine-tuning.ts';
import { isParquet, neededData, openImages, planClasses } from './image-sources.ts';
import { agreedPlan, onlyEvaluates, planOf, planOfContent, reportedSplit } from './shared-plan.ts';
import { locationOf, source } from './sources.ts';

const imageSource = z.union(
  [z.string(), source.pick({ path: true, subset: true, split: true })],
  `must be the location of ${neededData}, or have path and any of subset and split`,
);

const schema = fineTuningParameters.extend({
  data: imageSource,
  validationData: imageSource.optional(),
  imageColumn: z.string().optional(),
  labelColumn: z.string().optional(),
  classes: classesParameter,
  numericLabels: numericLabelsSchema.optional(),
  augment: z.boolean().optional(),
});
type GivenParameters = z.output<typeof schema>;
type Parameters = ReturnType<typeof withLocations>;

/** Replaces each dataset on the Hub by the URL of its files. */
function withLocations({ data, validationData, ...others }: GivenParameters) {
  const locate = (given: GivenParameters['data']) => (typeof given === 'string' ? given : locationOf(given));
  return { ...others, data: locate(data), validationData: validationData && locate(validationData) };
}

/** Fine-tunes ViT or ResNet on a folder with one subdirectory per class, or on Parquet files. */
export default defineTraining({
  parameters: schema.superRefine(checkCombinations),
  model: async (tf, given) => {
    const parameters = withLocations(given);
    const { task } = await planOf(given, (kept) => decide(parameters, kept));
    const labels = task?.outputs ?? parameters.classes ?? ['LABEL_0', 'LABEL_1'];
    return (await openImageModel(parameters)).build(tf, { labels, ...buildOptions(parameters) });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer,
  data: ({ parameters }) => dataset('training', parameters),
  maxSkippedSamples,
  validation: {
    data: ({ parameters }) => dataset('validation', parameters),
    metrics: ['accuracy', 'confusionMatrix'],
    onStart: true,
    schedule: validationSchedule,
    rowOutputs: 'scores',
  },
});

async function openImageModel(parameters: Parameters) {
  const pretrained = await openModel(parameters);
  if ('image_size' in pretrained.config) return pretrained;
  const type = String(pretrained.config['model_type']);
  throw modelError(parameters.model, `image-classification needs a model of type vit or resnet, not ${type}`);
}

async function decide(parameters: Parameters, { task, split = 'byClass' }: DataPlan) {
  const model = await openImageModel(parameters);
  const known = pretrainedLabels(model.config) ?? [];
  const { numericLabels } = internalsOf(model).lineage;
  const head = { outputs: known, names: known, problemType: undefined, hasBias: true, numericLabels };
  const classes = await planClasses(parameters, head, task, onlyEvaluates());
  const content = planOfContent(parameters, model, [(await openImages(parameters, classes, false)).contentDigest()]);
  return {
    ...content,
    task: { problemType: 'single_label_classification', reading: 'class', ...classes },
    split,
  } satisfies DataPlan;
}

async function dataset(wanted: Split, given: GivenParameters): Promise<ScoredDataset & { planned: PlannedData }> {
  const parameters = withLocations(given);
  const plan = await agreedPlan(given, (kept) => decide(parameters, kept));
  const { evaluated } = plan;
  const split = evaluated ? 'validation' : wanted;
  const classes = plan.task.outputs;
  const data = await openImages(parameters, plan.task, false);
  const division = sharedAcrossThreads(`division of ${parameters.data}`, () =>
    divide([data.table], evaluated?.size ?? validationSizeOf(parameters), plan.split, 'image'),
  );
  const planned = { plan, split: reportedSplit(division, 'image', plan) };
  const isSeparate = split === 'validation' && parameters.validationData !== undefined;
  const { table, origin, notes, doubts, open } = isSeparate ? await openImages(parameters, plan.task, true) : data;
  // If nothing is held out, the division assigns every image to training.
  const isWhole = isSeparate || evaluated?.uses[0] === 'all';
  const includesOf =
    ({ splitHashes }: LabelTable, wanted: Split) =>
    (row: number) =>
      !Number.isNaN(splitHashes[row]) && splitOf(division, splitHashes[row]!) === wanted;
  const includes = includesOf(table, isWhole ? 'training' : split);
  const rows = Uint32Array.from(table.labelIds.keys().filter(includes));
  const augment = parameters.augment === true && split === 'training';
  const { getItem, locate, digest, checkDepth } = open((await openImageModel(parameters)).imageTransforms({ augment }));
  if (digest !== undefined) registerInput('rows', () => digest(rows));

  const sizes = [...labelSizesOf(table, includes)];
  const isHeldOut = split === 'validation' && !isSeparate && !evaluated;
  // The hash of an image in Parquet covers its bytes, but that of a file covers only its name.
  const mayHaveCopies =
    isSeparate &&
    evaluated?.uses[0] !== 'unused' &&
    isParquet(parameters.data) &&
    isParquet(parameters.validationData!);
  const copies = mayHaveCopies
    ? rows.filter((row) => includesHash(division.sorted, table.splitHashes[row]!)).length
    : 0;
  const deepGray = !isHeldOut && (await sharedAcrossThreads(`depth of the ${split} images`, () => checkDepth(rows)));
  const warnings = [
    ...(isHeldOut ? [] : doubts),
    copies > 0 && `${formatCount(copies, 'image')} also in the training data, so the metrics may look too good`,
    deepGray,
  ].filter(Boolean);
  const parts = [
    `${formatCount(rows.length, 'image')} from ${origin}`,
    describeClasses(classes, sizes),
    ...(isHeldOut ? [] : notes),
  ];
  addSummary(
    `${split} data: ${parts.join('; ')}`,
    warnings.length > 0 ? `${split} data: ${warnings.join('; ')}` : undefined,
  );
  if (split === 'validation' && !evaluated) {
    const trained = [...labelSizesOf(data.table, includesOf(data.table, 'training'))];
    warnOfUnvalidatedClasses(parameters, 'image', classes, { training: [trained], validation: [sizes] });
  }
  const rowsOf: ScoredDataset['rowsOf'] = ({ index, outputs: [logits] }) => {
    const row = rows[index]!;
    return [{ index, place: locate(row), outcome: classOutcome(classes, table.labelIds[row]!, logits!) }];
  };
  return {
    numSamples: rows.length,
    getItem: (index, random) => getItem(rows[index]!, random),
    rowsOf,
    classes,
    planned,
  };
}

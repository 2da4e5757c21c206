import { isDeepStrictEqual } from 'node:util';
import { z } from 'zod';
import { splitHashOf } from '../data/content-split.ts';
import { describeImages, type ImageFolder, imageFolder } from '../data/image/folder.ts';
import { subdirectories } from '../data/image/listing.ts';
import { registerInput } from '../data/opened-inputs.ts';
import { sharedAcrossThreads } from '../data/scope.ts';
import { pretrainedLabels } from '../models/hugging-face/build-model.ts';
import { modelError } from '../models/hugging-face/config.ts';
import { defineTraining, type IndexedDataset } from '../program/define.ts';
import {
  buildOptions,
  checkCombinations,
  fineTuningParameters,
  maxSkippedSamples,
  openModel,
  optimizer,
  type Split,
  splitData,
  validationSchedule,
} from './fine-tuning.ts';

const schema = fineTuningParameters.extend({
  classes: z.array(z.string()).min(2).optional(),
  augment: z.boolean().default(true),
});
type Parameters = z.output<typeof schema>;

/** Fine-tunes ViT or ResNet on a folder with one subdirectory per class. */
export default defineTraining({
  parameters: schema.superRefine(checkCombinations),
  model: async (tf, parameters) => {
    const labels = (await classesOf(parameters)) ?? subdirectories(parameters.data);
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
  },
});

async function openImageModel(parameters: Parameters) {
  const pretrained = await openModel(parameters);
  if ('image_size' in pretrained.config) return pretrained;
  const type = String(pretrained.config['model_type']);
  throw modelError(parameters.model, `image-classification needs a model of type vit or resnet, not ${type}`);
}

/**
 * Returns the class names in label order, or undefined to use the subdirectory names. If the subdirectories match the
 * pretrained model's classes, the model's class order is kept, so that the model's classification head can be reused.
 */
async function classesOf(parameters: Parameters): Promise<string[] | undefined> {
  if (parameters.classes !== undefined) return parameters.classes;
  const known = pretrainedLabels((await openImageModel(parameters)).config);
  return isDeepStrictEqual(known?.toSorted(), subdirectories(parameters.data).toSorted()) ? known : undefined;
}

async function dataset(split: Split, parameters: Parameters): Promise<IndexedDataset> {
  const { augment, data, validationData } = parameters;
  const classes = await classesOf(parameters);
  const transforms = (await openImageModel(parameters)).imageTransforms({ augment: augment && split === 'training' });
  const open = (folder: string) => imageFolder(folder, { transforms, ...(classes && { classes }) });
  if (split === 'validation' && validationData !== undefined) return open(validationData);
  const all = open(data);
  const hashes = sharedAcrossThreads(`hashes of the images in ${data}`, () => nameHashes(all));
  const { splitOf } = splitData(parameters, 'image', data, () => [hashes]);
  const indices = Uint32Array.from(hashes.keys()).filter((index) => splitOf(hashes[index]!) === split);
  // Each split gets its own digest, so that a new training image does not count as a change of the validation data.
  if (validationData === undefined) registerInput('rows', () => describeImages(data, all, indices));
  const getItem: IndexedDataset['getItem'] = (index, random) => all.getItem(indices[index]!, random);
  return { numSamples: indices.length, getItem, classes: all.classes };
}

/** Hashes each image's path below its class directory, so that an image keeps its split if its class is corrected. */
function nameHashes({ numSamples, pathOf }: ImageFolder): Float64Array {
  const hashes = new Float64Array(new SharedArrayBuffer(8 * numSamples));
  for (let index = 0; index < numSamples; index++) hashes[index] = splitHashOf(pathOf(index).replace(/^[^/]*\//, ''));
  return hashes;
}

import { isDeepStrictEqual } from 'node:util';
import { z } from 'zod';
import { imageFolder } from '../data/image/folder.ts';
import { subdirectories } from '../data/image/listing.ts';
import { pretrainedLabels } from '../models/hugging-face/build-model.ts';
import { modelError } from '../models/hugging-face/config.ts';
import { defineTraining } from '../program/define.ts';
import {
  buildOptions,
  checkValidation,
  fineTuningParameters,
  maxSkippedSamples,
  openModel,
  openSplit,
  optimizer,
  validationSchedule,
} from './fine-tuning.ts';

const schema = fineTuningParameters.extend({
  classes: z.array(z.string()).min(2).optional(),
  augment: z.boolean().default(true),
});
type Parameters = z.output<typeof schema>;

/** Fine-tunes ViT or ResNet on a folder with one subdirectory per class. */
export default defineTraining({
  parameters: schema.superRefine(checkValidation),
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

async function dataset(split: 'training' | 'validation', parameters: Parameters) {
  const { augment } = parameters;
  const classes = await classesOf(parameters);
  const transforms = (await openImageModel(parameters)).imageTransforms({ augment: augment && split === 'training' });
  return await openSplit(split, parameters, (folder) =>
    imageFolder(folder, { transforms, ...(classes && { classes }) }),
  );
}

import { z } from 'zod';
import { imageFolder } from '../data/image/folder.ts';
import { subdirectories } from '../data/image/listing.ts';
import { modelError } from '../model-files/hugging-face/config.ts';
import { defineTraining } from '../program/define.ts';
import { fineTuningParameters, openModel, openSplit, optimizer } from './fine-tuning.ts';

const schema = fineTuningParameters.extend({
  classes: z.array(z.string()).min(2).optional(),
  augment: z.boolean().default(true),
});
type Parameters = z.output<typeof schema>;

/** Fine-tunes ViT or ResNet on a folder with one subdirectory per class. */
export default defineTraining({
  parameters: schema,
  model: async (tf, parameters) => {
    const { data, classes: labels = subdirectories(data), lora, attentionDropout } = parameters;
    return (await openImageModel(parameters)).build(tf, { labels, lora, attentionDropout });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer,
  data: ({ parameters }) => dataset('training', parameters),
  validation: {
    data: ({ parameters }) => dataset('validation', parameters),
    metrics: ['accuracy', 'confusionMatrix'],
    onStart: true,
    everyEpochs: 1,
  },
});

async function openImageModel(parameters: Parameters) {
  const pretrained = await openModel(parameters);
  if ('image_size' in pretrained.config) return pretrained;
  const type = String(pretrained.config['model_type']);
  throw modelError(parameters.model, `image-classification needs a model of type vit or resnet, not ${type}`);
}

async function dataset(split: 'training' | 'validation', parameters: Parameters) {
  const { classes, augment } = parameters;
  const transforms = (await openImageModel(parameters)).imageTransforms({ augment: augment && split === 'training' });
  return await openSplit(split, parameters, (folder) =>
    imageFolder(folder, { transforms, ...(classes && { classes }) }),
  );
}

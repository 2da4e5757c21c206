import { defineTraining } from 'hayate';
import { loadBuiltin } from '../../../worker/program/load.ts';
import { parseParameters } from '../../../worker/program/parameters.ts';
import images from '../data/program.ts';

const resnet50 = await loadBuiltin('resnet50');
const defaults = parseParameters(resnet50, {});

/** The built-in ResNet-50 on the image pipeline of the data benchmark. */
export default defineTraining({
  ...images,
  model: (tf) => resnet50.model(tf, defaults),
  optimizer: () => resnet50.optimizer(defaults),
});

import { existsSync, statSync } from 'node:fs';
import { dirname, isAbsolute, join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { configVariable } from '@hayate/crds/worker-config.ts';
import { z } from 'zod';
import { splitHashOf } from '../data/content-split.ts';
import { describeClasses } from '../data/dataset-info.ts';
import { describeImages, findDeepGrayImage, type ImageFolder, imageFolder } from '../data/image/folder.ts';
import { subdirectories } from '../data/image/listing.ts';
import { refuseSplitsAsClasses, splitNamedIn } from '../data/named-splits.ts';
import { nameOf, registerInput } from '../data/opened-inputs.ts';
import { addSummary, dataScope, sharedAcrossThreads } from '../data/scope.ts';
import { isRemote, listOfFiles } from '../data/shards/files.ts';
import { ProgramError, textOf } from '../errors/program-error.ts';
import { formatInteger, quoted } from '../format.ts';
import { pretrainedLabels } from '../models/hugging-face/build-model.ts';
import { modelError } from '../models/hugging-face/config.ts';
import { defineTraining, type IndexedDataset } from '../program/define.ts';
import {
  buildOptions,
  checkCombinations,
  classesParameter,
  fineTuningParameters,
  maxSkippedSamples,
  openModel,
  optimizer,
  recordClassSizes,
  type Split,
  splitData,
  validationSchedule,
  warnOfUnvalidatedClasses,
} from './fine-tuning.ts';

const neededFolder = 'a folder with one subdirectory per class';
const otherSources = 'Hayate reads no images from Parquet files, URLs or the Hub, so save such images in a folder';
const folderParameter = z.string(`must be the path of ${neededFolder}; ${otherSources}`);

const schema = fineTuningParameters.extend({
  data: folderParameter,
  validationData: folderParameter.optional(),
  classes: classesParameter,
  augment: z.boolean().default(true),
});
type Parameters = z.output<typeof schema>;

/** Fine-tunes ViT or ResNet on a folder with one subdirectory per class. */
export default defineTraining({
  parameters: schema.superRefine(checkCombinations),
  model: async (tf, parameters) => {
    const labels = await labelsOf(parameters);
    return (await openImageModel(parameters)).build(tf, { labels, ...buildOptions(parameters) });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer,
  data: ({ parameters }) => dataset('training', parameters),
  maxSkippedSamples,
  validation: {
    async data({ parameters }) {
      const images = await dataset('validation', parameters);
      warnOfUnvalidatedClasses(parameters, 'image');
      return images;
    },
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

/** Returns the model's classes. A dry run assumes two classes if the folder may exist only on the cluster. */
async function labelsOf(parameters: Parameters): Promise<string[]> {
  const { data, classes } = parameters;
  const isDryRun = !(configVariable in dataScope().host.env);
  if (isDryRun && isAbsolute(data) && !existsSync(data)) return classes ?? ['LABEL_0', 'LABEL_1'];
  return (await classesOf(parameters)) ?? subdirectories(data);
}

/** Throws ProgramError if `path` is a URL or a file, or does not exist. */
function requireFolder(path: string): void {
  const refusal = (problem: string) => `${path} ${problem}, but ${neededFolder} is needed`;
  if (isRemote(path)) throw new ProgramError('badData', `${refusal('is a URL')}; ${otherSources}`);
  try {
    if (statSync(path).isDirectory()) return;
  } catch (cause) {
    const { code, syscall } = cause as NodeJS.ErrnoException;
    // Other errors are reported when the folder is listed.
    if (code !== 'ENOENT') return;
    // A relative path may be the name of a dataset on the Hub.
    const advice = isAbsolute(path) ? '' : `; ${otherSources}; for a folder beside the manifest, write ./${path}`;
    // `hayate validate` tolerates an error with a `syscall` and shows its message, as the folder may be on the cluster.
    throw Object.assign(new ProgramError('readFailed', refusal('does not exist') + advice), { syscall });
  }
  throw new ProgramError('badData', `${refusal('is a file')}; ${otherSources}`);
}

/**
 * Returns the class names in label order, or undefined to use the subdirectory names. If the subdirectories match the
 * pretrained model's classes, the model's class order is kept, so that the model's classification head can be reused.
 */
async function classesOf(parameters: Parameters): Promise<string[] | undefined> {
  if (parameters.classes !== undefined) return parameters.classes;
  requireFolder(parameters.data);
  const found = subdirectories(parameters.data);
  checkClassFolders(parameters.data, found);
  const known = pretrainedLabels((await openImageModel(parameters)).config);
  return isDeepStrictEqual(known?.toSorted(), found.toSorted()) ? known : undefined;
}

/** The files from which the `imagefolder` loader of `datasets` takes the labels, instead of from the subdirectories. */
const labelFiles = ['metadata.csv', 'metadata.jsonl', 'metadata.parquet'];

/** Throws ProgramError if the subdirectories of `folder` are probably not its classes. */
function checkClassFolders(folder: string, found: readonly string[]): void {
  refuseSplitsAsClasses(folder, found);
  const labelFile = labelFiles.find((name) => existsSync(join(folder, name)));
  if (labelFile !== undefined) {
    const problem = `${folder} has a ${labelFile}, but Hayate takes an image's class only from its subdirectory`;
    throw new ProgramError('badData', `${problem}; give each class a subdirectory, and list these in classes`);
  }
  if (found.length >= 2) return;
  const problem = `${folder} needs one subdirectory per class, and has ${found.length === 0 ? 'none' : `only ${found[0]}`}`;
  throw new ProgramError('badData', `${problem}; set data to the folder that has the subdirectories of the classes`);
}

async function dataset(split: Split, parameters: Parameters): Promise<IndexedDataset> {
  const { augment, data, validationData } = parameters;
  const classes = await classesOf(parameters);
  const transforms = (await openImageModel(parameters)).imageTransforms({ augment: augment && split === 'training' });
  const open = (folder: string) => {
    requireFolder(folder);
    return imageFolder(folder, { transforms, ...(classes && { classes }) });
  };
  if (split === 'validation' && validationData !== undefined) {
    const images = open(validationData);
    await summarize(split, validationData, images, Array(images.numSamples).keys(), true);
    return images;
  }
  const all = open(data);
  const hashes = sharedAcrossThreads(`hashes of the images in ${data}`, () => nameHashes(all));
  const { splitOf } = splitData(parameters, 'image', data, () => [hashes]);
  const indices = Uint32Array.from(hashes.keys()).filter((index) => splitOf(hashes[index]!) === split);
  await summarize(split, data, all, indices, split === 'training');
  // A flip can change an image's class, such as that of an arrow, so the summary shows this default.
  if (augment && split === 'training')
    addSummary('training images are cropped and flipped at random, as augment is true');
  // Each split gets its own digest, so that a new training image does not count as a change of the validation data.
  if (validationData === undefined) registerInput('rows', () => describeImages(data, all, indices));
  const getItem: IndexedDataset['getItem'] = (index, random) => all.getItem(indices[index]!, random);
  return { numSamples: indices.length, getItem, classes: all.classes };
}

/**
 * Adds the classes of a split's images to the job's summary.
 * @param describesFolder whether to also report what is doubtful or ignored in the folder
 */
async function summarize(
  split: Split,
  folder: string,
  images: ImageFolder,
  indices: Iterable<number>,
  describesFolder: boolean,
): Promise<void> {
  const { classes, ignored, pathOf } = images;
  const summary = await sharedAcrossThreads(`summary of the ${split} images in ${folder}`, async () => {
    const sizes = new Map(classes.map((name) => [name, 0]));
    const directories = new Set<string>();
    let total = 0;
    for (const index of indices) {
      const directory = dirname(pathOf(index));
      const name = directory.split('/', 1)[0]!;
      sizes.set(name, sizes.get(name)! + 1);
      directories.add(directory);
      total++;
    }
    const classSizes = [...sizes.values()];
    const parts = [
      `${split} data: ${formatInteger(total)} ${total === 1 ? 'image' : 'images'} from ${nameOf(folder)}`,
      describeClasses(classes, classSizes),
    ];
    if (!describesFolder) return { message: parts.join('; '), warning: undefined, classSizes };
    if (ignored.count > 0)
      parts.push(`ignored: ${formatInteger(ignored.count)}, such as ${listOfFiles(ignored.examples)}`);
    const doubts = doubtsAbout(folder, classes, [...directories]);
    const deep = await findDeepGrayImage(folder, images);
    if (deep !== undefined)
      doubts.push(
        `gray images with more than 8 bits, such as ${quoted(deep)}, are scaled to 8 bits, but a pipeline of transformers clips them; convert the images to 8 bits, for training and for inference`,
      );
    const warning = doubts.length > 0 ? `${split} data: ${doubts.join('; ')}` : undefined;
    return { message: parts.join('; '), warning, classSizes };
  });
  addSummary(summary.message, summary.warning);
  recordClassSizes(split, classes, summary.classSizes);
}

/** @param directories the paths below `folder` that hold images */
function doubtsAbout(folder: string, classes: readonly string[], directories: readonly string[]): string[] {
  const doubts: string[] = [];
  const unknown = subdirectories(folder).filter((name) => !classes.includes(name));
  if (unknown.length > 0)
    doubts.push(`the subdirectories ${textOf(unknown)} are not read; list them in classes, or remove them`);
  const splits = Map.groupBy(directories, splitNamedIn);
  splits.delete('');
  if (splits.size > 1) {
    const examples = Array.from(splits.values(), ([first]) => first);
    doubts.push(`${textOf(examples)} are all read, but look like splits; give data and validationData a folder each`);
  }
  return doubts;
}

/** Hashes each image's path below its class directory, so that an image keeps its split if its class is corrected. */
function nameHashes({ numSamples, pathOf }: ImageFolder): Float64Array {
  const hashes = new Float64Array(new SharedArrayBuffer(8 * numSamples));
  for (let index = 0; index < numSamples; index++) hashes[index] = splitHashOf(pathOf(index).replace(/^[^/]*\//, ''));
  return hashes;
}

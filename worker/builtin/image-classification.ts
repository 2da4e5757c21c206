import { existsSync, statSync } from 'node:fs';
import { dirname, isAbsolute, join, relative } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { configVariable } from '@hayate/crds/worker-config.ts';
import { z } from 'zod';
import { splitHashOf } from '../data/content-split.ts';
import { describeClasses } from '../data/dataset-info.ts';
import { listOfFiles } from '../data/files/files.ts';
import { namesHeldOutSplit, refuseSplitsAsClasses } from '../data/files/named-splits.ts';
import { deepGrayWarningOfFolder, describeImages, type ImageFolder, imageFolder } from '../data/image/folder.ts';
import { subdirectories } from '../data/image/listing.ts';
import { classNamed, distinctNames } from '../data/labels/class-names.ts';
import { nameOf, registerInput } from '../data/opened-inputs.ts';
import { addSummary, dataScope, noteNewDefault, sharedAcrossThreads } from '../data/scope.ts';
import { ProgramError, textOf } from '../errors/program-error.ts';
import { formatInteger } from '../format.ts';
import { pretrainedLabels } from '../models/hugging-face/build-model.ts';
import { modelError } from '../models/hugging-face/config.ts';
import { defineTraining, type IndexedDataset } from '../program/define.ts';
import {
  buildOptions,
  checkCombinations,
  classesLine,
  classesParameter,
  fineTuningParameters,
  maxSkippedSamples,
  openModel,
  optimizer,
  recordClassSizes,
  refuseAlikeClasses,
  type Split,
  splitData,
  validationSchedule,
  warnOfUnvalidatedClasses,
} from './fine-tuning.ts';
import { isParquet, parquetClasses, parquetImages } from './parquet-images.ts';
import { resumedSpellings } from './resumed-job.ts';
import { locationOf, source } from './sources.ts';

const neededData = 'Parquet files or a folder with one subdirectory per class';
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
    const labels = await labelsOf(parameters);
    return (await openImageModel(parameters)).build(tf, { labels, ...buildOptions(parameters) });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer,
  data: ({ parameters }) => dataset('training', withLocations(parameters)),
  maxSkippedSamples,
  validation: {
    async data({ parameters }) {
      const images = await dataset('validation', withLocations(parameters));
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

/** Returns the model's classes. A dry run assumes two classes if the data may exist only on the cluster. */
async function labelsOf(parameters: Parameters): Promise<string[]> {
  const { data, classes } = parameters;
  const isDryRun = !(configVariable in dataScope().host.env);
  const assumed = classes ?? ['LABEL_0', 'LABEL_1'];
  // The program's `data` function reports the same error later.
  if (isDryRun && isParquet(data)) return (await classesOf(parameters).catch(() => undefined)) ?? assumed;
  if (isDryRun && isAbsolute(data) && !existsSync(data)) return assumed;
  return (await classesOf(parameters)) ?? distinctNames(subdirectories(data));
}

/** Throws ProgramError if `path` is a file, or does not exist. */
function requireFolder(path: string): void {
  const refusal = (problem: string) => `${path} ${problem}, but ${neededData} are needed`;
  try {
    if (statSync(path).isDirectory()) return;
  } catch (cause) {
    const { code, syscall } = cause as NodeJS.ErrnoException;
    // Other errors are reported when the folder is listed.
    if (code !== 'ENOENT') return;
    const onHub = `for a dataset on the Hub, write { path: ${path}, split: train }`;
    const advice = isAbsolute(path) ? '' : `; ${onHub}; for a folder beside the manifest, write ./${path}`;
    // `hayate validate` tolerates an error with a `syscall` and shows its message, as the folder may be on the cluster.
    throw Object.assign(new ProgramError('readFailed', refusal('does not exist') + advice), { syscall });
  }
  throw new ProgramError('badData', refusal('is a file of another kind'));
}

/**
 * Returns the class names in label order, or undefined to use the subdirectory names. If the subdirectories match the
 * pretrained model's classes, the model's class order is kept, so that the model's classification head can be reused.
 */
async function classesOf(parameters: Parameters): Promise<string[] | undefined> {
  if (parameters.classes !== undefined) return parameters.classes;
  const { data } = parameters;
  const knownClasses = async () => pretrainedLabels((await openImageModel(parameters)).config);
  if (isParquet(data)) return await parquetClasses(parameters, (await knownClasses()) ?? []);
  requireFolder(data);
  const spellings = subdirectories(data);
  const resumed = await resumedSpellings(spellings);
  if (resumed !== undefined) return resumed;
  const all = distinctNames(spellings);
  const heldOut = heldOutFolderOf(parameters);
  const found = all.filter((name) => name !== heldOut);
  checkClassFolders(data, found);
  const known = await knownClasses();
  refuseAlikeClasses(found, data, [known ?? []]);
  if (isDeepStrictEqual(known?.toSorted(), found.toSorted())) return known;
  return found.length < all.length ? found : undefined;
}

/** The path of `validationData` below `data`, if it lies there. */
function heldOutFolderOf({ data, validationData = data }: Parameters): string | undefined {
  const path = relative(data, validationData);
  return path === '' || path.split('/')[0] === '..' ? undefined : path;
}

/** The files from which the `imagefolder` loader of `datasets` takes the labels, instead of from the subdirectories. */
const labelFiles = ['metadata.csv', 'metadata.jsonl', 'metadata.parquet'];

/** Throws ProgramError if the subdirectories of `folder` are probably not its classes. */
function checkClassFolders(folder: string, found: readonly string[]): void {
  refuseSplitsAsClasses(folder, found);
  // A class may well be named `valid`, but then it does not have the other classes as subdirectories.
  const hasClasses = (name: string) => subdirectories(join(folder, name)).some((each) => found.includes(each));
  const heldOut = found.find((name) => namesHeldOutSplit(name) && hasClasses(name));
  if (heldOut !== undefined) {
    const problem = `${join(folder, heldOut)} is named like evaluation data, but would be trained as a class`;
    throw new ProgramError(
      'badData',
      `${problem}; set validationData: ${join(folder, heldOut)}, or list the classes in classes`,
    );
  }
  // Competitions put their unlabelled images directly into `test`. Beside one other class, such as `control`, it
  // is a class.
  const unlabelled = found.find((name) => namesHeldOutSplit(name) && /test/i.test(name));
  if (unlabelled !== undefined && found.length > 2) {
    const problem = `${join(folder, unlabelled)} is named like evaluation data, but would be trained as a class`;
    const others = found.filter((name) => name !== unlabelled);
    const advice = `to leave it out, set ${classesLine(others)}; to train it, set ${classesLine(found)}`;
    throw new ProgramError('badData', `${problem}; ${advice}`);
  }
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
  const transforms = (await openImageModel(parameters)).imageTransforms({
    augment: augment === true && split === 'training',
  });
  if (isParquet(split === 'validation' ? (validationData ?? data) : data))
    return await parquetImages(split, parameters, await labelsOf(parameters), transforms);
  const open = (folder: string) => {
    requireFolder(folder);
    return imageFolder(folder, { transforms, ...(classes && { classes }) });
  };
  if (split === 'validation' && validationData !== undefined) {
    const images = open(validationData);
    await summarize(split, validationData, images, Array(images.numSamples).keys(), true, undefined);
    return images;
  }
  const all = open(data);
  const hashes = sharedAcrossThreads(`hashes of the images in ${data}`, () => nameHashes(all));
  const highest = sharedAcrossThreads(`highest hashes in ${data}`, () => highestOfClasses(all, hashes));
  const { splitOf } = splitData(parameters, 'image', data, () => [hashes], highest);
  const heldOut = heldOutFolderOf(parameters);
  const isHeldOut = (index: number) => heldOut !== undefined && all.pathOf(index).startsWith(`${heldOut}/`);
  const indices = Uint32Array.from(hashes.keys()).filter(
    (index) => splitOf(hashes[index]!) === split && !isHeldOut(index),
  );
  if (split === 'training')
    sharedAcrossThreads(`check of the images in ${data}`, () =>
      checkTrainedPaths(
        data,
        all,
        hashes.keys().filter((index) => !isHeldOut(index)),
      ),
    );
  await summarize(split, data, all, indices, split === 'training', heldOut);
  if (augment === undefined) noteNewDefault('images are not cropped and flipped at random', 'set augment: true');
  // Each split gets its own digest, so that a new training image does not count as a change of the validation data.
  if (validationData === undefined) registerInput('rows', () => describeImages(data, all, indices));
  const getItem: IndexedDataset['getItem'] = (index, random) => all.getItem(indices[index]!, random);
  return { numSamples: indices.length, getItem, classes: all.classes };
}

/** Throws ProgramError if some of a class's images are in a folder such as `cat/test`. */
function checkTrainedPaths(folder: string, { pathOf }: ImageFolder, indices: Iterable<number>): void {
  const directories = new Set<string>();
  for (const index of indices) {
    const path = pathOf(index);
    directories.add(dirname(path));
    if (/\.(gif|jfif)$/i.test(path)) noteNewDefault('.gif and .jfif files are read', 'remove them');
  }
  const heldOut = [...directories].filter((directory) => directory.split('/').slice(1).some(namesHeldOutSplit));
  if (heldOut.length === 0 || heldOut.length === directories.size) return;
  const problem = `${join(folder, heldOut[0]!)} is named like evaluation data, but would be trained`;
  const advice =
    'move such images to a folder of classes for validationData, or to train on them, rename their folders';
  throw new ProgramError('badData', `${problem}; ${advice}`);
}

/**
 * Adds the classes of a split's images to the job's summary.
 * @param describesFolder whether to also report what is doubtful or ignored in the folder
 * @param heldOut the subdirectory that `validationData` has taken
 */
async function summarize(
  split: Split,
  folder: string,
  images: ImageFolder,
  indices: Iterable<number>,
  describesFolder: boolean,
  heldOut: string | undefined,
): Promise<void> {
  const { classes, ignored, pathOf } = images;
  const summary = await sharedAcrossThreads(`summary of the ${split} images in ${folder}`, async () => {
    const sizes = new Map(classes.map((name) => [name, 0]));
    let total = 0;
    for (const index of indices) {
      const directory = pathOf(index).split('/', 1)[0]!;
      const name = sizes.has(directory) ? directory : classNamed(directory, classes)!;
      sizes.set(name, sizes.get(name)! + 1);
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
    const unread = subdirectories(folder).filter((name) => name !== heldOut && !classNamed(name, classes));
    const doubts: string[] = [];
    if (unread.length > 0)
      doubts.push(`the subdirectories ${textOf(unread)} are not read; list them in classes, or remove them`);
    const deepGray = await deepGrayWarningOfFolder(folder, images);
    if (deepGray !== undefined) doubts.push(deepGray);
    const warning = doubts.length > 0 ? `${split} data: ${doubts.join('; ')}` : undefined;
    return { message: parts.join('; '), warning, classSizes };
  });
  addSummary(summary.message, summary.warning);
  recordClassSizes(split, classes, summary.classSizes);
}

/** Returns the highest hash among the images of each class directory. */
function highestOfClasses({ pathOf }: ImageFolder, hashes: Float64Array): number[] {
  const highest = new Map<string, number>();
  hashes.forEach((hash, index) => {
    const directory = pathOf(index).split('/', 1)[0]!;
    highest.set(directory, Math.max(highest.get(directory) ?? 0, hash));
  });
  return [...highest.values()];
}

/** Hashes each image's path below its class directory, so that an image keeps its split if its class is corrected. */
function nameHashes({ numSamples, pathOf }: ImageFolder): Float64Array {
  const hashes = new Float64Array(new SharedArrayBuffer(8 * numSamples));
  for (let index = 0; index < numSamples; index++) hashes[index] = splitHashOf(pathOf(index).replace(/^[^/]*\//, ''));
  return hashes;
}

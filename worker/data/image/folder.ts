import { statSync } from 'node:fs';
import path from 'node:path';
import { fileURLToPath } from 'node:url';
import { crc32 } from 'node:zlib';
import { asUnavailable } from '../../errors/data-unavailable.ts';
import { adviceOnPath, ProgramError, textOf } from '../../errors/program-error.ts';
import { quoted } from '../../format.ts';
import { OutsideFolderError, readListed } from '../../io/local-files.ts';
import type { IndexedDataset } from '../../program/define.ts';
import type { Pixels, Transform } from '../../program/pixels.ts';
import { refuseSplitsAsClasses } from '../files/named-splits.ts';
import { classNamed, distinctNames } from '../labels/class-names.ts';
import { checksumOf, registerInput, spread } from '../opened-inputs.ts';
import { SampleError } from '../sample-error.ts';
import { rejectUnknownOptions } from '../samples.ts';
import { dataScope, sharedAcrossThreads } from '../scope.ts';
import { createCache, readCache, writeCache } from './cache.ts';
import { isDeepGray, withDecoderSlot } from './decode.ts';
import { isHidden, type Listing, listImages, pathAt, subdirectories } from './listing.ts';
import { applyTransforms, checkTransforms, toPixels } from './pipeline.ts';

export interface ImageFolderOptions {
  /** Applied in order. All images must end up with the size of the model's input. Default: none. */
  transforms?: readonly Transform[];
  /**
   * The class names in label order. Other subdirectories are ignored. Default: the sorted subdirectories of the first
   * image folder that the program opens.
   */
  classes?: readonly string[];
  /** Bytes per rank for caching decoded images. Random transforms are applied after the cache. Default: 0, no cache. */
  cacheBytes?: number;
}

export interface ImageFolder extends IndexedDataset {
  /** The class names in label order. */
  classes: readonly string[];
  /** The path of an image below the folder, such as `cats/1.jpg`. */
  pathOf: (index: number) => string;
  /** How many entries of the folder are not images of a class, and the paths of the first ones. */
  ignored: { count: number; examples: string[] };
  /** Decodes and transforms one image. Random transforms need `random`. */
  getItem: (index: number, random?: () => number) => Promise<{ x: Pixels; y: Int32Array }>;
}

export const maxImageFileBytes = 256 << 20;

/**
 * A dataset of the images below `folder/CLASS/`, with the files and labels of PyTorch's `ImageFolder`. `x` is the
 * result of `decodeImage`, and `y` the index into `classes`. Validation uses the classes of the training folder.
 * Unlike in PyTorch, names that begin with a dot and `__MACOSX` are ignored, except for a directory in `classes`.
 * @throws ProgramError if the folder is unreadable, has no images, or has splits such as `train` and `test` in place
 * of classes; `getItem` rejects with a SampleError
 * @example
 * const data = () => imageFolder('/data/train', { transforms: [transforms.randomResizedCrop(224)] });
 */
export function imageFolder(folder: string | URL, options: ImageFolderOptions = {}): ImageFolder {
  rejectUnknownOptions('imageFolder', options, ['transforms', 'classes', 'cacheBytes']);
  const { transforms = [], cacheBytes = 0 } = options;
  checkTransforms(transforms);
  if (!(Number.isFinite(cacheBytes) && cacheBytes >= 0))
    throw new ProgramError('badOption', `cacheBytes must be a number of bytes, not ${textOf(cacheBytes)}`);
  const root = folder instanceof URL ? fileURLToPath(folder) : folder;
  const { classes, listing } = scan(root, options.classes);
  const numSamples = listing.labels.length;
  registerInput('files', () => describeListing(root, listing));

  const firstRandom = transforms.findIndex(({ kind }) => kind.startsWith('random'));
  const cached = firstRandom < 0 ? transforms : transforms.slice(0, firstRandom);
  const key = JSON.stringify(['imageCache', root, classes, cached, cacheBytes]);
  const cache = cacheBytes > 0 ? sharedAcrossThreads(key, () => createCache(numSamples, cacheBytes)) : undefined;
  const load = async (file: string, index: number, random: (() => number) | undefined) => {
    // Read synchronously, because asynchronous reads would queue behind the image decoders in libuv's thread pool.
    const read = () => readListed(file, maxImageFileBytes, root);
    if (cache === undefined) return applyTransforms(read(), transforms, random);
    const image = readCache(cache, index) ?? (await applyTransforms(read(), cached));
    writeCache(cache, index, image);
    return applyTransforms(image, transforms.slice(cached.length), random);
  };

  const getItem: ImageFolder['getItem'] = async (index, random) => {
    const label = listing.labels[index];
    if (label === undefined) throw new RangeError(`${root} has ${numSamples} images, but none with index ${index}`);
    const file = path.join(root, pathAt(listing, index));
    const x = await loadImage({ file, position: `sample ${index}` }, transforms, () => load(file, index, random));
    return { x, y: Int32Array.of(label) };
  };
  return { numSamples, getItem, classes, ignored: listing.ignored, pathOf: (index) => pathAt(listing, index) };
}

/** Runs `decode` once a decoder is free. @throws SampleError if the image is corrupt */
export async function loadImage(
  { file, position }: Pick<SampleError, 'file' | 'position'>,
  transforms: readonly Transform[],
  decode: () => ReturnType<typeof applyTransforms>,
): Promise<Pixels> {
  try {
    return toPixels(await withDecoderSlot(decode), transforms);
  } catch (error) {
    if (error instanceof ProgramError) throw error;
    if (error instanceof OutsideFolderError) throw new ProgramError('readFailed', error.message);
    throw asUnavailable(file, error) ?? new SampleError(file, position, error);
  }
}

/** The dataset's fingerprint includes the sizes of only this many files, since `stat` is slow on network storage. */
const sizedFiles = 1024;

function describeListing(root: string, listing: Listing) {
  const sizes = spread(listing.labels.length, sizedFiles).map((index) => sizeOf(root, pathAt(listing, index)));
  return [checksumOf(new Uint8Array(listing.paths)), sizes];
}

/** Describes the images at `indices` for the dataset's fingerprint. The folder's other images have no effect. */
export function describeImages(root: string, { pathOf }: ImageFolder, indices: Uint32Array) {
  const sizes = spread(indices.length, sizedFiles).map((at) => sizeOf(root, pathOf(indices[at]!)));
  return [indices.reduce((checksum, index) => crc32(`${pathOf(index)}\0`, checksum), 0), sizes];
}

/** Only this many files are checked for their bit depth, since opening a file is slow on network storage. */
const checkedFiles = 100;

/** Returns a warning if a sample of the images has a gray one with more than 8 bits. */
export async function deepGrayWarning(
  count: number,
  imageAt: (index: number) => { name: string; read: () => Buffer },
): Promise<string | undefined> {
  for (const { name, read } of spread(count, checkedFiles).map(imageAt)) {
    try {
      if (!(await isDeepGray(read()))) continue;
    } catch {
      // The error is reported when the image is loaded as a sample.
      continue;
    }
    const problem = `gray images with more than 8 bits, such as ${name}, are scaled to 8 bits`;
    return `${problem}, but a pipeline of transformers clips them; convert the images to 8 bits, for training and for inference`;
  }
  return undefined;
}

/** Like {@link deepGrayWarning}, for the PNG and TIFF files among the images at `indices`. */
export function deepGrayWarningOfFolder(root: string, { pathOf }: ImageFolder, indices: Uint32Array) {
  const candidates = indices.filter((index) => /\.(png|tiff?)$/i.test(pathOf(index)));
  return deepGrayWarning(candidates.length, (at) => {
    const file = pathOf(candidates[at]!);
    return { name: quoted(file), read: () => readListed(path.join(root, file), maxImageFileBytes, root) };
  });
}

const sizeOf = (root: string, file: string) => statSync(path.join(root, file), { throwIfNoEntry: false })?.size;

function readOnce<T>(root: string, key: unknown, read: () => T): T | Awaited<T> {
  try {
    return sharedAcrossThreads(JSON.stringify(['imageFolder', root, key]), read);
  } catch (error) {
    const problem = `${root} cannot be read: ${String(error)}${adviceOnPath(error)}`;
    throw asUnavailable(root, error) ?? new ProgramError('readFailed', problem, { cause: error });
  }
}

/** Lists the subdirectories that may be classes. A hidden one is included only if `hiddenClasses` names it. */
export const classDirectories = (root: string, hiddenClasses: readonly string[] = []): string[] =>
  readOnce(root, { hiddenClasses }, () => distinctNames(subdirectories(root, hiddenClasses)));

function scan(root: string, given: readonly string[] | undefined): { classes: readonly string[]; listing: Listing } {
  const scope = dataScope();
  const invalid = (problem: string) => new ProgramError('badData', `${root} ${problem}`);
  const named = given ?? scope.classes;
  const hiddenClasses = named?.filter(isHidden) ?? [];
  const found = classDirectories(root, hiddenClasses);
  const classes = named ?? found;
  if (!found.some((name) => named?.includes(name))) refuseSplitsAsClasses(root, found);
  const unknown = found.filter((name) => classNamed(name, classes) === undefined);
  if (given === undefined && unknown.length > 0)
    throw invalid(`has classes that the training data lacks: ${names(unknown)}; remove them or set classes`);
  const listing = readOnce(root, classes, () => listImages(root, classes));
  if (listing.labels.length === 0)
    throw invalid(`needs one subdirectory per class, with image files; it has ${names(found) || 'none'}`);
  // Reject directories without images. They would count as classes and shift the labels.
  if (classes === found && listing.empty.length > 0)
    throw invalid(`has no images in ${names(listing.empty)}; remove these directories or set classes`);
  const { count, examples } = listing.ignored;
  if (count > 0)
    scope.warn(`${root}: ignored ${count} entries that are not images of a class, such as ${names(examples)}`);
  scope.classes ??= classes;
  return { classes, listing };
}

const names = (list: readonly string[]) => list.slice(0, 10).join(', ') + (list.length > 10 ? ', …' : '');

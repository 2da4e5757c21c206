import { readdirSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import path from 'node:path';
import { fileURLToPath } from 'node:url';
import type { Batch, IndexedDataset } from '../program/define.ts';
import { adviceOnPath, ProgramError } from '../program/program-error.ts';
import { decodeImage } from './decode-image.ts';
import { resize } from './resize.ts';

export interface ImageSize {
  /** In pixels. */
  height: number;
  width: number;
}

/** An image as a batch of one sample. */
export interface Image extends Batch {
  x: Float32Array;
  y: Int32Array;
}

/** An image dataset and its class names. */
export interface Images extends IndexedDataset {
  classes: readonly string[];
  getItem: (index: number) => Promise<Image>;
}

const extensions = /\.(jpe?g|png)$/i;

/**
 * A dataset of the JPEG and PNG files in `folder/CLASS/`, like PyTorch's `ImageFolder` with `Resize` and `ToTensor`,
 * but channels last. Images are decoded on demand and resized to `height` × `width` pixels. `x` is `[height, width,
 * 3]`, RGB from 0 to 1. `y` is the index into `classes`, the sorted names of the subfolders.
 * @throws ProgramError if the folder is unreadable or has no images; `getItem` rejects if a file cannot be decoded
 * @example
 * const data = () => imageFolder(new URL('train', import.meta.url), { height: 224, width: 224 });
 */
export function imageFolder(folder: string | URL, { height, width }: ImageSize): Images {
  const root = folder instanceof URL ? fileURLToPath(folder) : folder;
  const classes = entriesOf(root, true);
  const files = classes.flatMap((name, label) =>
    entriesOf(path.join(root, name), false).map((file) => ({ file: path.join(root, name, file), label })),
  );
  if (files.length === 0) {
    throw new ProgramError(
      'badBatch',
      `${root} needs one subdirectory per class, with JPEG or PNG files; it has ${classes.join(', ') || 'none'}`,
    );
  }
  const getItem = async (index: number): Promise<Image> => {
    const { file, label } = files[index] as (typeof files)[number];
    try {
      const pixels = await decodeImage(await readFile(file));
      const resized = resize(pixels, width, height);
      const x = Float32Array.from({ length: height * width * 3 }, (_, at) => {
        return (resized[Math.floor(at / 3) * pixels.channels + (at % 3)] as number) / 255;
      });
      return { x, y: Int32Array.of(label) };
    } catch (error) {
      throw new ProgramError('badBatch', `the image ${file} cannot be read: ${String(error)}`, { cause: error });
    }
  };
  return { numSamples: files.length, getItem, classes };
}

/** Sorted, so that the order is the same on every machine. */
function entriesOf(folder: string, areFolders: boolean): string[] {
  let entries: { name: string; isDirectory(): boolean }[];
  try {
    entries = readdirSync(folder, { withFileTypes: true });
  } catch (error) {
    throw new ProgramError(
      'badBatch',
      `the images in ${folder} cannot be read: ${String(error)}${adviceOnPath(error)}`,
      {
        cause: error,
      },
    );
  }
  return entries
    .filter((entry) => !entry.name.startsWith('.') && (areFolders ? entry.isDirectory() : extensions.test(entry.name)))
    .map(({ name }) => name)
    .sort();
}

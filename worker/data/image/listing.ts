import { type Dirent, readdirSync, realpathSync, statSync } from 'node:fs';
import path from 'node:path';
import { confine } from '../../io/local-files.ts';
import { classNamed } from '../labels/class-names.ts';

/** The files of an image folder, packed into shared memory so that all loader threads use one copy. */
export interface Listing {
  /** Relative paths in UTF-8. Path i spans `offsets[i]` to `offsets[i + 1]`. */
  paths: SharedArrayBuffer;
  offsets: Float64Array;
  labels: Int32Array;
  /** Class directories without images. */
  empty: string[];
  ignored: { count: number; examples: string[] };
}

/** torchvision's IMG_EXTENSIONS, and `jfif` and `gif`, as which browsers save images. */
const extensions = /\.(jpe?g|jfif|gif|png|ppm|bmp|pgm|tiff?|webp)$/i;

/** Returns the sorted subdirectories of `root`. A hidden subdirectory is included only if `classes` names it. */
export function subdirectories(root: string, classes: readonly string[] = []): string[] {
  const entries = readdirSync(root, { withFileTypes: true });
  const candidates = entries.filter(({ name }) => !isHidden(name) || classes.includes(name));
  return sorted(candidates.filter(isDirectory).map(({ name }) => name));
}

/** Matches what tools leave among images, such as Jupyter's `.ipynb_checkpoints` and the `._` files of macOS. */
export const isHidden = (name: string) => name.startsWith('.') || name === '__MACOSX';

/** Matches the kubelet's directories in a ConfigMap or Secret volume, `..data` and its dated targets. */
const isVolumeInternal = (name: string) => /^\.\.(data(_tmp)?$|\d{4}_)/.test(name);

/**
 * Lists the images of `classes` in the order of torchvision's `make_dataset`. Unlike torchvision, it ignores hidden
 * files and directories. An ignored directory is not opened, so it counts as one entry.
 */
export function listImages(root: string, classes: readonly string[]): Listing {
  const ignored: Listing['ignored'] = { count: 0, examples: [] };
  const ignore = (file: string) => {
    if (isVolumeInternal(path.basename(file))) return;
    if (ignored.count++ < 3) ignored.examples.push(file);
  };
  const folders = Map.groupBy(subdirectories(root, classes), (name) => classNamed(name, classes));
  folders.delete(undefined);
  const present = new Set([...folders.values()].flat());
  for (const name of sorted(readdirSync(root))) if (!present.has(name)) ignore(name);
  const files: string[] = [];
  const labels: number[] = [];
  const empty: string[] = [];
  const visits = new Map<string, number>();
  for (const [label, name] of classes.entries()) {
    if (!folders.has(name)) continue;
    const walked = folders.get(name)!.flatMap((folder) => [...walk(root, folder, [realpathSync.native(root)], visits)]);
    const directories = new Map(walked);
    for (const directory of sorted([...directories.keys()])) {
      for (const file of directories.get(directory) ?? []) {
        if (!isHidden(file) && extensions.test(file)) {
          files.push(`${directory}/${file}`);
          labels.push(label);
        } else ignore(`${directory}/${file}`);
      }
    }
    if (labels.at(-1) !== label) empty.push(name);
  }
  return { ...pack(files, labels), empty, ignored };
}

/** Whether a folder has Parquet files, and no image in any subdirectory. The search ends at the first image. */
export function hasOnlyParquet(root: string): boolean {
  let hasParquet = readdirSync(root).some(isParquetData);
  const visits = new Map<string, number>();
  for (const directory of subdirectories(root)) {
    for (const [, files] of walk(root, directory, [realpathSync.native(root)], visits)) {
      if (files.some((name) => extensions.test(name))) return false;
      hasParquet ||= files.some(isParquetData);
    }
  }
  return hasParquet;
}

/** A `metadata.parquet` only describes the image files beside it. */
const isParquetData = (name: string) => /\.parquet$/i.test(name) && name !== 'metadata.parquet';

export function pathAt({ paths, offsets }: Listing, index: number): string {
  return Buffer.from(paths).toString('utf8', offsets[index], offsets[index + 1]);
}

/** The maximum number of paths that may lead to one directory. Symbolic links can create exponentially many paths. */
const maxVisits = 16;

/**
 * Yields each directory with the entries that are not walked: its files and its hidden directories. Follows symbolic
 * links, except those that form a cycle.
 */
function* walk(
  root: string,
  directory: string,
  ancestors: readonly string[],
  visits: Map<string, number>,
): Generator<[string, string[]]> {
  const real = confine(path.join(root, directory), root);
  if (ancestors.includes(real)) return;
  visits.set(real, (visits.get(real) ?? 0) + 1);
  if (visits.get(real)! > maxVisits) throw new Error(`more than ${maxVisits} paths lead to ${real}; remove the links`);
  const files: string[] = [];
  for (const entry of readdirSync(real, { withFileTypes: true })) {
    if (!isHidden(entry.name) && isDirectory(entry))
      yield* walk(root, `${directory}/${entry.name}`, [...ancestors, real], visits);
    else files.push(entry.name);
  }
  yield [directory, sorted(files)];
}

function isDirectory(entry: Dirent): boolean {
  if (!entry.isSymbolicLink()) return entry.isDirectory();
  return statSync(path.join(entry.parentPath, entry.name), { throwIfNoEntry: false })?.isDirectory() === true;
}

/** Sorts by code point, like Python. JavaScript's faster default sort is used if no name has a surrogate pair. */
function sorted(names: string[]): string[] {
  if (!names.some((name) => /[\ud800-\udfff]/.test(name))) return names.sort();
  return names.sort((a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b)));
}

function pack(files: readonly string[], labelList: readonly number[]) {
  const paths = new SharedArrayBuffer(files.reduce((sum, file) => sum + Buffer.byteLength(file), 0));
  const offsets = new Float64Array(new SharedArrayBuffer(8 * (files.length + 1)));
  const labels = new Int32Array(new SharedArrayBuffer(4 * files.length));
  labels.set(labelList);
  const bytes = Buffer.from(paths);
  let end = 0;
  for (const [index, file] of files.entries()) {
    end += bytes.write(file, end);
    offsets[index + 1] = end;
  }
  return { paths, offsets, labels };
}

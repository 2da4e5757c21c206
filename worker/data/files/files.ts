import { createHash } from 'node:crypto';
import { createReadStream, existsSync, globSync, realpathSync, statSync } from 'node:fs';
import path from 'node:path';
import { fileURLToPath } from 'node:url';
import { redactUrls } from '@hayate/crds/redact.ts';
import { asUnavailable } from '../../errors/data-unavailable.ts';
import { adviceOnPath, ProgramError, textOf } from '../../errors/program-error.ts';
import { formatInteger, quoted } from '../../format.ts';
import { datasetResolver, openDatasetFile } from '../../io/hub/dataset.ts';
import { pinRevision } from '../../io/hub/revisions.ts';
import { confine } from '../../io/local-files.ts';
import { HttpFile } from '../../io/storage/http-file.ts';
import { isS3 } from '../../io/storage/location.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import { rangesOf } from '../../io/storage/readable-file.ts';
import { nameOf } from '../opened-inputs.ts';
import { addSummary, dataScope, sharedAcrossThreads } from '../scope.ts';
import { folderOfGlob, refuseMixedFiles } from './named-splits.ts';
import { S3File } from './s3-file.ts';

/** Paths, globs, directories or HTTP(S), S3 and `hf://` URLs, with optional ranges like `train-{000..127}.tar`. */
export type DataFiles = string | URL | readonly (string | URL)[];

export interface FileOptions {
  /** HTTP headers, such as `authorization`. If set, all HTTP data files must be on the same server. Default: none. */
  headers?: Readonly<Record<string, string>>;
}

/**
 * A local or remote file. Its methods wrap I/O errors in ProgramError or DataUnavailableError, so that callers do not
 * mistake an I/O error for a bad sample.
 */
export interface DataFile {
  readonly name: string;
  /** A string that changes whenever the content changes. Undefined if the file's metadata cannot show a change. */
  version?(): Promise<string | undefined>;
  size(): Promise<number>;
  /** The bytes from `start` to `end` (exclusive), or to the end of the file. */
  stream(start?: number, end?: number): AsyncIterable<Uint8Array>;
}

export const isRemote = (location: string | URL): boolean => /^(https?|s3|hf):\/\//i.test(String(location));

const locationOf = (file: string | URL) => (String(file).startsWith('file:') ? fileURLToPath(file) : String(file));

/**
 * @param folder if `file` is a local symbolic link, its target must be inside this folder. Default: the folder that
 *   contains `file`.
 */
export function openFile(file: string | URL, { headers }: FileOptions = {}, folder?: string): DataFile {
  if (isS3(String(file))) return new S3File(String(file), defaultStorage);
  if (/^hf:/i.test(String(file))) return openDatasetFile(String(file), dataScope().host.env, dataScope().warn);
  if (isRemote(file)) {
    const url = URL.parse(String(file));
    if (url === null) throw new ProgramError('badOption', `${redactUrls(String(file))} is not a valid URL`);
    return new HttpFile(url, { headers, warn: dataScope().warn });
  }
  const name = locationOf(file);
  const unreadable = (cause: unknown) =>
    asUnavailable(name, cause) ??
    new ProgramError('readFailed', `cannot read ${name}: ${textOf(cause)}${adviceOnPath(cause)}`, { cause });
  let target: string | undefined;
  const size = async () => {
    try {
      target ??= confine(name, folder);
      const stats = statSync(target);
      // Reject special files, because opening a FIFO would block.
      if (!stats.isFile()) throw new Error('it is not a regular file');
      return stats.size;
    } catch (error) {
      throw unreadable(error);
    }
  };
  async function* stream(start = 0, end = Infinity): AsyncGenerator<Uint8Array> {
    const last = Math.min(end, await size()) - 1;
    try {
      if (start <= last) yield* createReadStream(target!, { start, end: last, highWaterMark: 1 << 20 });
    } catch (error) {
      throw unreadable(error);
    }
  }
  const version = async () => {
    const { size: bytes, mtimeNs, ctimeNs } = statSync(name, { bigint: true });
    return [bytes, mtimeNs, ctimeNs].join();
  };
  return { name, size, stream, version };
}

/** What a built-in program knows about the splits of its files. */
export interface FileRole {
  /** The files of `validationData`. A directory or a glob leaves them out, unless it has no others. */
  heldOut?: readonly string[];
  isValidation?: boolean;
}

/**
 * @param extensions of a directory or a glob, only the files that match this pattern are opened. If a glob has no
 *   such file, its files are opened whatever their extension is.
 * @throws ProgramError if a directory or a glob has files of several splits, such as `train` and `test`
 */
export async function openFiles(
  files: DataFiles,
  extensions: RegExp,
  options: FileOptions,
  role: FileRole = {},
): Promise<DataFile[]> {
  const patterns = [files].flat().map(locationOf);
  if (patterns.length === 0) throw new ProgramError('badOption', 'the list of data files is empty');
  const locations = await sharedAcrossThreads(
    JSON.stringify(['files', patterns, extensions.source, role]),
    async () => {
      const { host, warn } = dataScope();
      const onHub = datasetResolver(host.env, pinRevision, warn);
      const expand = async (pattern: string): Promise<Match[]> => {
        if (!/^hf:/i.test(pattern)) return isRemote(pattern) ? [{ file: pattern }] : matches(pattern, extensions, role);
        const listed = await onHub(pattern);
        if (!isGlob(pattern)) return listed.map((file) => ({ file }));
        const root = folderOfGlob(pattern);
        const found = withoutHeldOut(dataFilesAmong(listed, root, extensionsOfGlob(listed, extensions)), role);
        if (found.length === 0) throw new ProgramError('readFailed', `no data files match ${pattern}`);
        const pathOf = (location: string) => location.replace(hubRepository, '');
        const names = found.map((file) => path.relative(pathOf(root), pathOf(file)));
        refuseMixedFiles(
          { location: pattern, root, folderName: path.basename(pathOf(root)), names },
          role.isValidation,
        );
        return found.map((file) => ({ file }));
      };
      return (await Array.fromAsync(patterns.flatMap(expandRanges), expand)).flat();
    },
  );
  const opened = locations.map(({ file, folder }) => openFile(file, options, folder));
  const origins = [...new Set(opened.flatMap(({ name }) => originOf(name) ?? []))];
  if (origins.length > 1 && Object.keys(options.headers ?? {}).length > 0) {
    const problem = `the headers may hold credentials, but the data files are on ${origins[0]} and ${origins[1]}`;
    throw new ProgramError('badOption', `${problem}; use one server, or presigned URLs without headers`);
  }
  return opened;
}

const originOf = (location: string | URL) =>
  /^https?:/i.test(String(location)) ? URL.parse(String(location))?.origin : undefined;

/**
 * Returns the options for opening an auxiliary file at `location`, such as a tokenizer. The headers in `options` may
 * hold credentials. So if none of `files` has the same URL origin as `location`, the result is an empty object.
 */
export function optionsFor(location: string | URL, files: readonly DataFile[], options: FileOptions): FileOptions {
  return files.some(({ name }) => originOf(name) === originOf(location)) ? options : {};
}

/**
 * A file that matches a directory path or a glob. `folder` is the directory that was searched. For example, the glob
 * `data/train/part-?.tar` has the folder `data/train`.
 */
interface Match {
  file: string;
  folder?: string;
}

const maxFiles = 1_000_000;

function expandRanges(pattern: string): string[] {
  // Also match %7B and %7D, because URL objects percent-encode braces.
  const [, before, from, to, after = ''] = /^(.*?)(?:\{|%7B)(\d+)\.\.(\d+)(?:\}|%7D)(.*)$/.exec(pattern) ?? [];
  if (from === undefined) return [pattern];
  const length = Number(to) - Number(from) + 1;
  const suffixes = expandRanges(after);
  if (length < 1 || length * suffixes.length > maxFiles)
    throw new ProgramError('badOption', `the range {${from}..${to}} must name from 1 to ${maxFiles} files`);
  const numbers = Array.from({ length }, (_, at) => String(Number(from) + at).padStart(from.length, '0'));
  return numbers.flatMap((number) => suffixes.map((suffix) => `${before}${number}${suffix}`));
}

const isGlob = (pattern: string) => /[*?[{]/.test(pattern);

/** Matches the part of an `hf://` location that precedes the file's path. */
const hubRepository = /^hf:\/\/datasets\/[^/]+\/[^/@]+(@(refs\/\w+\/\w+|[^/]+))?\/?/;

function withoutHeldOut(files: string[], { heldOut = [] }: FileRole): string[] {
  if (heldOut.length === 0) return files;
  const identityOf = (file: string) => (isRemote(file) || !existsSync(file) ? file : realpathSync.native(file));
  const taken = new Set(heldOut.map(identityOf));
  const { kept = [], left = [] } = Object.groupBy(files, (file) => (taken.has(identityOf(file)) ? 'left' : 'kept'));
  if (kept.length === 0 || left.length === 0) return files;
  addSummary(`training data: without ${listOfFiles(left)}, which validationData names`);
  return kept;
}

function matches(pattern: string, extensions: RegExp, role: FileRole): Match[] {
  const stats = statSync(pattern, { throwIfNoEntry: false });
  if (stats === undefined ? !isGlob(pattern) : !stats.isDirectory()) return [{ file: pattern }];
  const folder = stats === undefined ? folderOfGlob(pattern) : pattern;
  const listed = stats === undefined ? filesOfGlob(pattern) : filesBelow(pattern);
  const wanted = stats === undefined ? extensionsOfGlob(listed, extensions) : extensions;
  const found = withoutHeldOut(dataFilesAmong(listed, folder, wanted), role);
  const names = found.sort().map((file) => path.relative(folder, file));
  refuseMixedFiles(
    { location: pattern, root: folder, folderName: path.basename(path.resolve(folder)), names },
    role.isValidation,
  );
  if (found.length > 0) return found.map((file) => ({ file, folder }));
  const problem = `no data files match ${path.resolve(pattern)}`;
  try {
    statSync(folder);
  } catch (cause) {
    // Attach `cause`, so that `hayate validate` can recognize a missing folder, which may exist only on the workers.
    throw new ProgramError('readFailed', problem, { cause });
  }
  throw new ProgramError('readFailed', problem);
}

/** The files that describe a dataset instead of holding its rows. `load_dataset` ignores them too. */
const descriptionFiles = ['README.md', 'config.json', 'dataset_info.json', 'dataset_infos.json', 'dataset_dict.json'];

function filesBelow(directory: string): string[] {
  return globSync('**', { cwd: directory, withFileTypes: true })
    .filter((entry) => !entry.isDirectory())
    .map(({ parentPath, name }) => path.join(parentPath, name));
}

/** Leaves out the directories whose content also matches, as it does with `**`. */
function filesOfGlob(pattern: string): string[] {
  const found = globSync(pattern);
  const directories = new Set(found.map((name) => path.dirname(name)));
  return found.filter((name) => !directories.has(name));
}

/** A glob such as `*.txt` may ask for files of another extension, which a dataset of tokens reads as bytes. */
function extensionsOfGlob(files: readonly string[], usual: RegExp): RegExp {
  return files.some((name) => isDataFile(name, usual)) ? usual : /./;
}

const isDataFile = (name: string, extensions: RegExp) =>
  extensions.test(name) && !descriptionFiles.includes(nameOf(name));

/** Returns the files that hold rows, and names the others in the summary. */
function dataFilesAmong(all: readonly string[], directory: string, extensions: RegExp): string[] {
  if (all.some((name) => name.endsWith('.arrow')) && all.some((name) => nameOf(name) === 'state.json')) {
    const problem = `${directory} was written by save_to_disk, whose Arrow files Hayate cannot read`;
    throw new ProgramError('badData', `${problem}; write each split with to_parquet instead`);
  }
  // Beside other data, a `.tsv` file is usually a copy of it, or a list of its labels.
  const isTsv = (name: string) => /\.tsv(\.gz)?$/i.test(name);
  const hasOtherData = all.some((name) => isDataFile(name, extensions) && !isTsv(name));
  const isData = (name: string) => isDataFile(name, extensions) && !(hasOtherData && isTsv(name));
  const ignored = all.filter((name) => !isData(name)).sort();
  const isForTraining = (name: string) => /^train/i.test(nameOf(name));
  const table = ignored.find((name) => isTsv(name) && extensions.test(name) && isForTraining(name));
  const dataFiles = all.filter(isData);
  if (table !== undefined && !dataFiles.some(isForTraining)) {
    const problem = `the rows in ${directory} may be in ${listOfFiles([table])}, or in ${listOfFiles(dataFiles)}`;
    const advice = `name the files themselves, such as ${table} for the first, or ${dataFiles[0]} for the second`;
    throw new ProgramError('badData', `${problem}; ${advice}`);
  }
  if (ignored.length > 0)
    addSummary(`${nameOf(directory)}: ignored ${ignored.length} of its ${all.length} files: ${listOfFiles(ignored)}`);
  return dataFiles;
}

const maxListedFiles = 5;

/** Lists files for a summary. Leaves out their folders and hosts, because a summary is published with the model. */
export function listOfFiles(locations: readonly string[]): string {
  const listed = locations.slice(0, maxListedFiles).map((location) => quoted(nameOf(location).slice(0, 64)));
  const others = locations.length - listed.length;
  return listed.join(', ') + (others > 0 ? ` and ${formatInteger(others)} more` : '');
}

/** Throws if the file does not have the whole range. */
export async function readRange(file: DataFile, start: number, end: number): Promise<Uint8Array<ArrayBuffer>> {
  const bytes = new Uint8Array(end - start);
  const filled = await rangesOf(file, end).read(start, bytes);
  if (filled < bytes.length) throw new Error(`the file ends before byte ${end}`);
  return bytes;
}

const maxOpenFiles = 8;

/** Like `Promise.all(files.map(read))`, with bounded concurrency. */
export async function mapFiles<T>(files: readonly DataFile[], read: (file: DataFile) => Promise<T>): Promise<T[]> {
  const results: T[] = [];
  for (let at = 0; at < files.length; at += maxOpenFiles)
    results.push(...(await Promise.all(files.slice(at, at + maxOpenFiles).map(read))));
  return results;
}

export function emptyDataset(files: readonly DataFile[]): ProgramError {
  const others = files.length > 1 ? ` or the ${files.length - 1} other files` : '';
  return new ProgramError('badData', `the dataset is empty: there are no samples in ${files[0]?.name}${others}`);
}

/**
 * Returns a string that changes whenever the file's content changes. The string contains the version that the storage
 * reports, such as a strong ETag. If there is no version, it contains a hash of the content.
 */
export async function versionOf(file: DataFile, onRead?: () => void): Promise<string> {
  return [file.name, (await file.version?.()) ?? (await hashFile(file, onRead))].join();
}

export async function hashFile(file: DataFile, onRead?: () => void): Promise<string> {
  const hash = createHash('sha256');
  for await (const chunk of file.stream()) {
    hash.update(chunk);
    onRead?.();
  }
  return hash.digest('hex');
}

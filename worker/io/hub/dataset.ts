import { createHash } from 'node:crypto';
import { posix } from 'node:path';
import { ProgramError } from '../../errors/program-error.ts';
import { type HttpFile, HttpStatusError } from '../storage/http-file.ts';
import type { Env } from './cache.ts';
import { type DatasetFile, HubClient } from './client.ts';
import { isCommit, openPinned, type PinRevision } from './revisions.ts';

type Warn = (message: string) => void;

/** Parses `hf://datasets/OWNER/NAME[@REVISION]/PATH`, the syntax of huggingface_hub's `HfFileSystem`. */
function parseLocation(location: string) {
  const pattern = /^hf:\/\/datasets\/(\w[\w.-]*\/\w[\w.-]*)(?:@(refs\/\w+\/\w+|\w[\w.-]*))?\/(.+)$/;
  const [, repository, revision = 'main', path = ''] = pattern.exec(location) ?? [];
  if (repository === undefined || path.split('/').some((part) => /^\.{0,2}$/.test(part))) {
    const advice = 'write hf://datasets/OWNER/NAME[@REVISION]/FILE, where FILE may be a glob';
    throw new ProgramError('badOption', `${location} is not a file of a dataset; ${advice}`);
  }
  return { repository, revision, path };
}

/**
 * Opens one file of a Hub dataset. If `location` names a commit, the file cannot change, so its `version` is constant.
 * @throws DataUnavailableError if `HF_HUB_OFFLINE` is set
 */
export function openDatasetFile(location: string, env: Env, warn: Warn): HttpFile {
  const { repository, revision, path } = parseLocation(location);
  const file = new HubClient('dataset', repository, env).file(revision, path, warn);
  return Object.assign(file, { version: async () => (isCommit(revision) ? '' : undefined) });
}

/**
 * Returns a function that expands the glob in an `hf://` location. The function also replaces the branch or tag with a
 * commit that stays fixed for the whole job. It lists each folder of a dataset only once.
 */
export function datasetResolver(env: Env, pin: PinRevision, warn: Warn) {
  const datasets = new Map<string, Dataset>();
  return async (location: string): Promise<string[]> => {
    const { repository, revision, path } = parseLocation(location);
    const key = `${repository}@${revision}`;
    if (!datasets.has(key)) datasets.set(key, new Dataset(repository, revision, { env, pin, warn }));
    const dataset = datasets.get(key)!;
    const { commit, files: found } = await dataset.find(path);
    const isCopy = revision === parquetRevision;
    if (found.length > 0) {
      const warning = isCopy ? fractionWarning(repository, path) : undefined;
      if (warning !== undefined) warn(warning);
      return found.map(({ name }) => `hf://datasets/${repository}@${commit}/${name}`);
    }
    const names = (await dataset.list(commit, { folder: '', isRecursive: true })).map(({ name }) => name);
    const files = names.filter((name) => !/^\.|\.md$/.test(name));
    const contents = isCopy ? listSplits(files, path) : files.slice(0, 3).join(', ');
    throw new ProgramError('readFailed', `no data files match ${location}; the dataset has ${contents || 'none'}`);
  };
}

/** One revision of a dataset, as the job has pinned it. */
class Dataset {
  readonly #repository: string;
  readonly #revision: string;
  readonly #client: HubClient;
  readonly #pin: PinRevision;
  readonly #warn: Warn;
  readonly #listings = new Map<string, Promise<DatasetFile[]>>();
  /** `movedTo` is the revision's current commit, if that is not the pinned one. */
  #pinned: Promise<{ commit: string; movedTo?: string }> | undefined;

  constructor(repository: string, revision: string, { env, pin, warn }: { env: Env; pin: PinRevision; warn: Warn }) {
    this.#repository = repository;
    this.#revision = revision;
    this.#client = new HubClient('dataset', repository, env);
    this.#pin = pin;
    this.#warn = warn;
  }

  /**
   * Finds the files that match `glob`. The Hub discards the history of its Parquet copy whenever it converts any subset
   * again. So the job also pins a digest of these files, and accepts any commit of the copy that has them.
   */
  async find(glob: string): Promise<{ commit: string; files: DatasetFile[] }> {
    const { commit, movedTo } = await (this.#pinned ??= this.#open());
    if (this.#revision !== parquetRevision) return { commit, files: await this.#match(commit, glob) };
    const pinName = `datasets/${this.#repository}@${this.#revision}/${glob}`;
    if (movedTo !== undefined) {
      const files = await this.#matchInCopy(movedTo, glob);
      const pinnedDigest = await this.#pin(pinName, undefined);
      if (pinnedDigest !== undefined && pinnedDigest === digestOfFiles(files)) return { commit: movedTo, files };
      await this.#requireFormerCopy(commit, glob);
    }
    const files = await this.#matchInCopy(commit, glob);
    await this.#pin(pinName, digestOfFiles(files));
    return { commit, files };
  }

  list(commit: string, { folder, isRecursive }: Scope): Promise<DatasetFile[]> {
    const key = `${commit}:${isRecursive}:${folder}`;
    if (!this.#listings.has(key))
      this.#listings.set(key, this.#client.listDataset(commit, folder, isRecursive, this.#warn));
    return this.#listings.get(key)!;
  }

  #open(): Promise<{ commit: string; movedTo?: string }> {
    const resolve = async (at: string, movedTo?: string) => {
      if (movedTo !== undefined && this.#revision === parquetRevision) return { commit: at, movedTo };
      const commit = await this.#client.resolveDataset(at, this.#warn).catch((error: unknown) => {
        throw at === parquetRevision ? explainMissingCopy(error, this.#repository, this.#client.endpoint) : error;
      });
      return { commit };
    };
    return openPinned(`datasets/${this.#repository}`, this.#revision, this.#pin, resolve, ({ commit }) => commit);
  }

  async #requireFormerCopy(commit: string, glob: string): Promise<void> {
    await this.#client.resolveDataset(commit, this.#warn).catch((cause: unknown) => {
      if (!(cause instanceof HttpStatusError && cause.status === 404)) throw cause;
      const problem = `the Hub has replaced its Parquet copy of ${this.#repository}, and no longer has the files ${glob} of commit ${commit}, which this job uses`;
      const advice = `name the dataset's own files, whose history is kept, as hf://datasets/${this.#repository}/FILE; with checkpoint.resumeFrom, a new job then continues on them`;
      throw new ProgramError('readFailed', `${problem}; ${advice}`, { cause });
    });
  }

  async #match(commit: string, glob: string): Promise<DatasetFile[]> {
    const listed = await this.list(commit, scopeOf(glob));
    const named = listed.find(({ name }) => name === glob);
    return named ? [named] : listed.filter(({ name }) => posix.matchesGlob(name, glob)).sort(byName);
  }

  /** Like `#match`, but reads the parts of a divided split as that split. */
  async #matchInCopy(commit: string, glob: string): Promise<DatasetFile[]> {
    const found = await this.#match(commit, glob);
    const [, subset, split, file] = /^([\w.-]+)\/([\w.-]+)\/([^/]+)$/.exec(glob) ?? [];
    if (found.length > 0 || subset === undefined) return found;
    return await this.#match(commit, `${subset}/${split}-part+([0-9])/${file}`);
  }
}

const byName = (a: DatasetFile, b: DatasetFile) => (a.name < b.name ? -1 : 1);

/** Undefined if there are no files, or if their content is unknown. */
function digestOfFiles(files: readonly DatasetFile[]): string | undefined {
  if (files.length === 0 || files.some(({ oid }) => oid === undefined)) return undefined;
  return createHash('sha256')
    .update(JSON.stringify(files.map(({ name, oid }) => [name, oid])))
    .digest('hex');
}

interface Scope {
  folder: string;
  isRecursive: boolean;
}

/** The smallest listing that holds every match of a glob. A large dataset needs a request for each 1,000 files. */
function scopeOf(glob: string): Scope {
  const folders = glob.split('/').slice(0, -1);
  const firstPattern = folders.findIndex((name) => /[*?[{(\\]/.test(name));
  if (firstPattern < 0) return { folder: folders.join('/'), isRecursive: glob.includes('**') };
  return { folder: folders.slice(0, firstPattern).join('/'), isRecursive: true };
}

/** The revision in which the Hub keeps its Parquet copy of a dataset, as `SUBSET/SPLIT/0000.parquet`. */
export const parquetRevision = 'refs/convert/parquet';
const maxListedSubsets = 20;

const partialNote =
  "holds only the first 5 GB of the dataset, because the Hub converts no more; for all rows, name the dataset's own " +
  'files, as hf://datasets/OWNER/NAME/FILE';

/** The Hub divides a split of more than 10,000 files into the folders `SPLIT-part0`, `SPLIT-part1` and so on. */
const partSuffix = /-part\d+$/;
const splitFolderOf = (file: string) => posix.dirname(file).replace(partSuffix, '');

/** Says so if a file of a Parquet copy is in a folder that has only some rows of its split. */
function fractionWarning(repository: string, path: string): string | undefined {
  const split = posix.basename(posix.dirname(path));
  if (split.startsWith('partial-')) return `the split ${split} of ${repository} ${partialNote}`;
  if (!partSuffix.test(split)) return undefined;
  return `${split} is only one part of a split of ${repository}; for all parts, set split: ${split.replace(partSuffix, '')}`;
}

/**
 * Replaces the error of a Parquet copy that was not found, and returns any other error unchanged. The usual advice to
 * check the URL does not help, because the user has given only the dataset's name.
 */
function explainMissingCopy(error: unknown, repository: string, endpoint: string): unknown {
  // Without a token, the Hub answers 401 for a dataset that is private or does not exist.
  if (!(error instanceof HttpStatusError && [401, 404].includes(error.status))) return error;
  const problem = `the dataset ${repository} or its Parquet copy was not found on ${endpoint} (HTTP ${error.status})`;
  const advice =
    'check the name, and HF_TOKEN if the dataset is private. The Hub has no Parquet copy of some datasets, such as ' +
    "the private ones of free accounts. For those, remove subset and split, and set path to the dataset's own files: " +
    `hf://datasets/${repository}/FILE, where FILE may be a glob`;
  return new ProgramError('readFailed', `${problem}; ${advice}`, { cause: error });
}

/** Lists the subsets of a Parquet copy with their splits. The subset of `requestedPath` comes first, if it exists. */
function listSplits(files: readonly string[], requestedPath: string): string {
  const subsetOf = (path: string) => path.split('/')[0]!;
  const folders = new Set(files.map(splitFolderOf).filter((folder) => folder.includes('/')));
  const foldersBySubset = Map.groupBy([...folders].sort(), subsetOf);
  const isRequested = (subset: string) => subset === subsetOf(requestedPath);
  const subsets = [...foldersBySubset.keys()].sort((a, b) => Number(isRequested(b)) - Number(isRequested(a)));
  if (subsets.length === 0) return '';
  const listed = subsets.slice(0, maxListedSubsets).map((subset) => {
    const splits = foldersBySubset.get(subset)!.map((folder) => posix.basename(folder));
    return `${subset} (${splits.join(', ')})`;
  });
  const others = subsets.length > listed.length ? ` and ${subsets.length - listed.length} more` : '';
  const note = listed.some((line) => /[( ]partial-/.test(line)) ? `. A split named partial- ${partialNote}` : '';
  return `these subsets, with their splits in parentheses: ${listed.join(', ')}${others}; choose a subset and a split${note}`;
}

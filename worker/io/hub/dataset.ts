import { posix } from 'node:path';
import { ProgramError } from '../../errors/program-error.ts';
import { type HttpFile, HttpStatusError } from '../storage/http-file.ts';
import type { Env } from './cache.ts';
import { HubClient } from './client.ts';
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
  const open = async (repository: string, revision: string) => {
    const client = new HubClient('dataset', repository, env);
    const resolve = (at: string) =>
      client.resolveDataset(at, warn).catch((error: unknown) => {
        throw at === parquetRevision ? explainMissingCopy(error, repository, client.endpoint) : error;
      });
    const commit = await openPinned(`datasets/${repository}`, revision, pin, resolve, (resolved) => resolved);
    const listings = new Map<string, Promise<string[]>>();
    const list = ({ folder, isRecursive }: Scope) => {
      const key = `${isRecursive}:${folder}`;
      if (!listings.has(key)) listings.set(key, client.listDataset(commit, folder, isRecursive, warn));
      return listings.get(key)!;
    };
    return { commit, list };
  };
  const datasets = new Map<string, ReturnType<typeof open>>();
  return async (location: string): Promise<string[]> => {
    const { repository, revision, path } = parseLocation(location);
    const key = `${repository}@${revision}`;
    if (!datasets.has(key)) datasets.set(key, open(repository, revision));
    const { commit, list } = await datasets.get(key)!;
    const listed = await list(scopeOf(path));
    const found = listed.includes(path) ? [path] : listed.filter((name) => posix.matchesGlob(name, path)).sort();
    if (found.length > 0) return found.map((name) => `hf://datasets/${repository}@${commit}/${name}`);
    const names = await list({ folder: '', isRecursive: true });
    const files = names.filter((name) => !/^\.|\.md$/.test(name));
    const contents = revision === parquetRevision ? listSplits(files, path) : files.slice(0, 3).join(', ');
    throw new ProgramError('readFailed', `no data files match ${location}; the dataset has ${contents || 'none'}`);
  };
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
  const folders = new Set(files.map((file) => posix.dirname(file)).filter((folder) => folder.includes('/')));
  const foldersBySubset = Map.groupBy([...folders].sort(), subsetOf);
  const isRequested = (subset: string) => subset === subsetOf(requestedPath);
  const subsets = [...foldersBySubset.keys()].sort((a, b) => Number(isRequested(b)) - Number(isRequested(a)));
  if (subsets.length === 0) return '';
  const listed = subsets.slice(0, maxListedSubsets).map((subset) => {
    const splits = foldersBySubset.get(subset)!.map((folder) => posix.basename(folder));
    return `${subset} (${splits.join(', ')})`;
  });
  const others = subsets.length > listed.length ? ` and ${subsets.length - listed.length} more` : '';
  return `these subsets, with their splits in parentheses: ${listed.join(', ')}${others}; choose a subset and a split`;
}

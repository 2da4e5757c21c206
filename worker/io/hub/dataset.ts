import { posix } from 'node:path';
import { ProgramError } from '../../errors/program-error.ts';
import type { HttpFile } from '../storage/http-file.ts';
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
 * commit that stays fixed for the whole job. It queries the Hub once per dataset and revision.
 */
export function datasetResolver(env: Env, pin: PinRevision, warn: Warn) {
  const listPinned = (repository: string, revision: string) => {
    const client = new HubClient('dataset', repository, env);
    const list = (at: string) => client.listDataset(at, warn);
    return openPinned(`datasets/${repository}`, revision, pin, list, ({ commit }) => commit);
  };
  const listings = new Map<string, ReturnType<typeof listPinned>>();
  return async (location: string): Promise<string[]> => {
    const { repository, revision, path } = parseLocation(location);
    const key = `${repository}@${revision}`;
    if (!listings.has(key)) listings.set(key, listPinned(repository, revision));
    const { commit, names } = await listings.get(key)!;
    const found = names.includes(path) ? [path] : names.filter((name) => posix.matchesGlob(name, path)).sort();
    if (found.length > 0) return found.map((name) => `hf://datasets/${repository}@${commit}/${name}`);
    const examples = names.filter((name) => !/^\.|\.md$/.test(name)).slice(0, 3);
    throw new ProgramError(
      'readFailed',
      `no data files match ${location}; the dataset has ${examples.join(', ') || 'none'}`,
    );
  };
}

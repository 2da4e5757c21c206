import { dirname } from 'node:path';
import { type BaseFile, baseFileChange } from '../../checkpoint/identity.ts';
import { formerModelsOf, modelDirectory, parseModelDirectory } from '../../checkpoint/replaced-models.ts';
import { joinLocation, resolveLocation } from '../../io/storage/location.ts';
import type { FileAccess } from '../../io/storage/storage.ts';
import { codeOf } from '../../io/storage/storage-error.ts';
import type { ModelLocation } from '../../program/pretrained.ts';
import { digestFiles, type OnProgress, openIn } from './file-digests.ts';

interface Search {
  /** Tried in this order. */
  storages: readonly FileAccess[];
  /** The file of the checkpoint that names the model. */
  checkpoint?: string | undefined;
  onProgress?: OnProgress;
}

/**
 * Returns where a model is now, which differs from `name` if it is the export of a job that has run again since. If the
 * model is found nowhere, returns the last place where it is known to have been, and leaves the error to whoever reads
 * it. So an adapter never names the model that has replaced its base.
 * @param files the digests of its weights. They decide if the job's UID is unknown, or its directory is gone.
 * @throws StorageError
 */
export async function locateModel(
  model: ModelLocation,
  files: readonly BaseFile[] | undefined,
  search: Search,
): Promise<string> {
  for (const folder of foldersOf(model, search.checkpoint))
    for (const storage of search.storages) {
      const found = await findIn(folder, storage, { jobUid: model.jobUid, files }, search).catch((error: Error) => {
        // The export of an adapter needs no access to its base model.
        if (!['EACCES', 'CredentialsProviderError', 'NoSuchBucket'].includes(codeOf(error.cause ?? error) ?? ''))
          throw error;
        return undefined;
      });
      if (found !== undefined) return found;
    }
  return model.name;
}

/** `job:NAME` is in the stage's own checkpoint.directory, so it moves with the checkpoint, as in a copied volume. */
function foldersOf({ name, job }: ModelLocation, checkpoint: string | undefined): string[] {
  const parsed = parseModelDirectory(name);
  if (parsed === undefined) return [];
  if (job === undefined || checkpoint === undefined) return [name];
  const directory = dirname(dirname(dirname(resolveLocation('.', checkpoint))));
  return [...new Set([name, modelDirectory(directory, parsed)])];
}

async function findIn(
  folder: string,
  storage: FileAccess,
  { jobUid, files }: { jobUid: string | undefined; files: readonly BaseFile[] | undefined },
  { onProgress }: Search,
): Promise<string | undefined> {
  const former = await formerModelsOf(folder, storage);
  const ofJob = former.find((kept) => kept.jobUid === jobUid);
  if (ofJob?.isDeleted === false) return ofJob.location;
  const kept = former.filter(({ isDeleted }) => !isDeleted);
  const mayBeReplaced = jobUid === undefined ? kept.length > 0 : ofJob !== undefined;
  if (!mayBeReplaced || files === undefined) return (await storage.stat(joinLocation(folder, 'config.json'))) && folder;
  for (const candidate of [folder, ...kept.map(({ location }) => location)]) {
    const opened = await Array.fromAsync(files, ({ name }) => openIn([storage], joinLocation(candidate, name)));
    const isWhole = opened.every((file) => file !== undefined);
    if (isWhole && baseFileChange(files, await digestFiles(opened, onProgress)) === undefined) return candidate;
  }
  return ofJob?.location;
}

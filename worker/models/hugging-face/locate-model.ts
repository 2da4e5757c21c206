import { dirname } from 'node:path';
import { type BaseFile, baseFileChange } from '../../checkpoint/identity.ts';
import {
  exportFolderOf,
  keptModelsOf,
  modelDirectory,
  ownerOf,
  parseKeptDirectory,
  parseModelDirectory,
} from '../../checkpoint/replaced-models.ts';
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
 * Returns where a model is now, which may differ from `name` if it is the export of a job. If the
 * model is found nowhere, returns the last place where it is known to have been, and leaves the error to whoever reads
 * it. So an adapter never names the model that has replaced its base.
 * @param files the digests of its weights. They decide if the job's UID is unknown, or its kept copy is gone.
 * @throws StorageError
 */
export async function locateModel(
  model: ModelLocation,
  files: readonly BaseFile[] | undefined,
  search: Search,
): Promise<string> {
  for (const directory of directoriesOf(model, search.checkpoint))
    for (const storage of search.storages) {
      const found = await findIn(directory, storage, { model, files }, search).catch((error: Error) => {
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
function directoriesOf({ name, job }: ModelLocation, checkpoint: string | undefined): string[] {
  const parsed = parseModelDirectory(name) ?? parseKeptDirectory(name);
  if (parsed === undefined) return [];
  if (job === undefined || checkpoint === undefined) return [parsed.directory];
  return [...new Set([parsed.directory, dirname(dirname(dirname(resolveLocation('.', checkpoint))))])];
}

/** The folder in the models/ of `directory` to which `model` was exported, and the UID of its job if that is known. */
async function exportOf({ name, jobUid }: ModelLocation, directory: string, storage: FileAccess) {
  const exported = parseModelDirectory(name);
  if (exported !== undefined)
    return { root: modelDirectory(directory, exported), subfolder: exported.subfolder, jobUid };
  const kept = parseKeptDirectory(name)!;
  return { ...kept, root: await exportFolderOf(directory, kept.jobUid, storage) };
}

async function findIn(
  directory: string,
  storage: FileAccess,
  { model, files }: { model: ModelLocation; files: readonly BaseFile[] | undefined },
  { onProgress }: Search,
): Promise<string | undefined> {
  const { root, subfolder, jobUid } = await exportOf(model, directory, storage);
  if (root === undefined) return undefined;
  const folder = joinLocation(root, subfolder);
  const all = await keptModelsOf(folder, storage);
  const ofJob = all.find((kept) => kept.jobUid === jobUid);
  if (ofJob?.isDeleted === false) return ofJob.location;
  const owner = await ownerOf(root, storage);
  const kept = all.filter((each) => !each.isDeleted && each.jobUid !== owner);
  const mayBeReplaced = jobUid === undefined ? kept.length > 0 : ofJob !== undefined && owner !== jobUid;
  if (mayBeReplaced && files === undefined && ofJob !== undefined) return ofJob.location;
  if (!mayBeReplaced || files === undefined) return (await storage.stat(joinLocation(folder, 'config.json'))) && folder;
  for (const candidate of [folder, ...kept.map(({ location }) => location)]) {
    const opened = await Array.fromAsync(files, ({ name }) => openIn([storage], joinLocation(candidate, name)));
    const isWhole = opened.every((file) => file !== undefined);
    if (isWhole && baseFileChange(files, await digestFiles(opened, onProgress)) === undefined) return candidate;
  }
  return ofJob?.location;
}

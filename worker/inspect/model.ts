import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { locateJobs, type StoredJob } from '../checkpoint/locate.ts';
import { pageName } from '../model-files/page/page.ts';
import { type CheckpointModel, readModel } from '../model-files/read-model.ts';
import { defaultFormats, type ModelFormat, type WriteOptions, writeModel } from '../model-files/write-model.ts';
import { isS3, joinLocation } from '../storage/location.ts';
import { defaultStorage } from '../storage/open-storage.ts';

/** Parses the file name of a checkpoint. Undefined for other files. */
export function stepOf(file: string): number | 'best' | undefined {
  const [, name, step] = /(?:^|\/)(best|step-(\d+))\.safetensors$/.exec(file) ?? [];
  return name === undefined ? undefined : step === undefined ? 'best' : Number(step);
}

/**
 * Opens the model of a checkpoint. The file must exist until the model is exported.
 * @throws StorageError if the checkpoint is unreadable or corrupt
 */
export async function loadModel(file: string): Promise<CheckpointModel> {
  return await readModel(file, defaultStorage);
}

/**
 * Writes a model to `directory`, by default as a finished job does.
 * @throws StorageError
 */
export async function exportModel(
  directory: string,
  model: CheckpointModel['model'],
  format?: ModelFormat,
  options?: WriteOptions,
): Promise<void> {
  await writeModel(
    directory,
    model,
    format === undefined ? [...(options?.merge ? ['huggingface' as const] : defaultFormats(model)), 'page'] : [format],
    defaultStorage,
    options,
  );
}

/** See {@link locateJobs}. */
export function jobsAt(location: string): Promise<StoredJob[]> {
  return locateJobs(location, defaultStorage);
}

/** URL of the HTML training report of an exported model. */
export function reportUrl(directory: string): string {
  return isS3(directory) ? joinLocation(directory, pageName) : pathToFileURL(join(directory, pageName)).href;
}

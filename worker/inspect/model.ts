import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { locateJobs, type StoredJob } from '../checkpoint/locate.ts';
import { smallStateBytes } from '../checkpoint/state-buffer.ts';
import { isS3, joinLocation } from '../io/storage/location.ts';
import { defaultStorage } from '../io/storage/open-storage.ts';
import type { FileAccess } from '../io/storage/storage.ts';
import { StorageError } from '../io/storage/storage-error.ts';
import { isClassifier } from '../models/export/model-card.ts';
import { pageName } from '../models/export/page/page.ts';
import { defaultFormats, type ModelFormat, type WriteOptions, writeModel } from '../models/export/write-model.ts';
import { type CheckpointModel, readModel, UnusableCheckpointError } from '../models/files/read-model.ts';
import { type BaseOptions, baseOpener } from '../models/hugging-face/base-model.ts';
import { exportsAdapter } from '../program/pretrained.ts';

/** Returns the step in a checkpoint's file name, `best` for the best model's file, or undefined for any other file. */
export function stepOf(file: string): number | 'best' | undefined {
  const [, name, step] = /(?:^|\/)(best|step-(\d+))\.safetensors$/.exec(file) ?? [];
  if (name === undefined) return undefined;
  return step === undefined ? 'best' : Number(step);
}

/**
 * Opens the model of a checkpoint. Its tensors are read lazily, so the file must exist until the model is exported.
 * @throws StorageError if the checkpoint is unreadable or corrupt
 */
export async function loadModel(file: string, base?: BaseOptions): Promise<CheckpointModel> {
  return await readModel(file, defaultStorage, baseOpener(base));
}

/** Whether an error of {@link loadModel} or {@link exportModel} says that the checkpoint is damaged. */
export function isDamaged(error: unknown): error is StorageError {
  return error instanceof UnusableCheckpointError;
}

export async function isStored(file: string): Promise<boolean> {
  return (await defaultStorage.stat(file)) !== undefined;
}

/** Access to files on another machine. Each call has a high latency. */
interface RemoteFiles {
  /** Undefined if the file is absent. */
  sizeOf: (file: string) => Promise<number | undefined>;
  read: (file: string, offset: number, bytes: number) => Promise<Uint8Array>;
}

/** Like {@link loadModel}, for remote files. Fetches a small file whole, and a large file in ranges as needed. */
export async function loadRemoteModel(file: string, remote: RemoteFiles, base?: BaseOptions): Promise<CheckpointModel> {
  const small = new Map<string, Uint8Array>();
  const fail = (cause: Error): never => {
    throw new StorageError('failed', cause.message, cause);
  };
  const files: FileAccess = {
    async stat(path) {
      const bytes = small.get(path)?.length ?? (await remote.sizeOf(path).catch(fail));
      if (bytes === undefined) return undefined;
      if (bytes <= smallStateBytes && !small.has(path)) small.set(path, await remote.read(path, 0, bytes).catch(fail));
      return { kind: 'file', bytes, modifiedMs: 0 };
    },
    async read(path, offset, target) {
      const cached = small.get(path)?.subarray(offset, offset + target.length);
      const data = cached ?? (await remote.read(path, offset, target.length).catch(fail));
      target.set(data);
      return data.length;
    },
    write: () => Promise.reject(new Error(`${file} is read-only`)),
  };
  return await readModel(file, files, baseOpener(base));
}

/**
 * Writes a model to `directory`. Without `format`, writes the same formats as a job that finishes training.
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

/** Describes which weights a Hugging Face export holds. Undefined for other formats, which hold all weights. */
export function describeExport(
  { layers: { pretrained } }: CheckpointModel['model'],
  { format = 'huggingface', merge }: { format?: ModelFormat | undefined; merge?: boolean | undefined },
): string | undefined {
  if (pretrained === undefined || format !== 'huggingface') return undefined;
  if (pretrained.adapterConfig === undefined) return 'model';
  return exportsAdapter(pretrained) && !merge ? 'LoRA adapter' : 'merged model';
}

/** Whether an export is a classifier's adapter. transformers does not read the class names of an adapter. */
export function isClassifierAdapter(...[model, options]: Parameters<typeof describeExport>): boolean {
  return describeExport(model, options) === 'LoRA adapter' && isClassifier(model.layers.pretrained!);
}

export function jobsAt(location: string): Promise<StoredJob[]> {
  return locateJobs(location, defaultStorage);
}

export function reportUrl(directory: string): string {
  return isS3(directory) ? joinLocation(directory, pageName) : pathToFileURL(join(directory, pageName)).href;
}

import { realpath } from 'node:fs/promises';
import { basename } from 'node:path';
import type { Transfer } from '@hayate/crds/worker-report.ts';
import { openFile } from '../../checkpoint/file.ts';
import type { BaseFile } from '../../checkpoint/identity.ts';
import { smallStateBytes } from '../../checkpoint/state-buffer.ts';
import { drainConcurrently, hashFile, poolFor } from '../../checkpoint/tasks/pool.ts';
import { verifiedDigestOf } from '../../io/hub/cache.ts';
import { isS3 } from '../../io/storage/location.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { ReadableFile } from '../../io/storage/readable-file.ts';
import type { FileAccess } from '../../io/storage/storage.ts';

export type OnProgress = ((progress: Transfer) => void) | undefined;

export interface OpenedFile extends ReadableFile {
  path: string;
  /** Changes whenever the file is written. Undefined if the storage reports no modification time. */
  version: string | undefined;
  /** The file's digest, if it was verified during the download from the Hub and the file has not changed since. */
  sha256: string | undefined;
}

export async function openIn(storages: readonly FileAccess[], path: string): Promise<OpenedFile | undefined> {
  for (const storage of storages) {
    // Resolve symbolic links first. The Hugging Face cache consists of links, and `Storage` does not follow them.
    const target = storage === defaultStorage ? await realpath(path).catch(() => path) : path;
    const file = await openFile(target, storage);
    if (!file.ok) continue;
    const modifiedMs = (await storage.stat(target))?.modifiedMs;
    const version = modifiedMs ? JSON.stringify([target, file.bytes, modifiedMs]) : undefined;
    const sha256 = storage === defaultStorage && !isS3(target) ? verifiedDigestOf(target) : undefined;
    return { ...file, path, version, sha256 };
  }
  return undefined;
}

/** Caches digests by file version, so that no file is hashed again after a restart or for the export. */
const knownDigests = new Map<string | undefined, string>();
/** Several files are hashed at once, because one S3 request delivers data too slowly to keep a core busy. */
const minConcurrentFiles = 4;

export async function digestFiles(files: readonly OpenedFile[], onProgress: OnProgress): Promise<BaseFile[]> {
  const digests = new Map(files.map((file) => [file, file.sha256 ?? knownDigests.get(file.version)]));
  const unknown = files.filter((file) => digests.get(file) === undefined);
  const totalBytes = unknown.reduce((sum, { bytes }) => sum + bytes, 0);
  let bytes = 0;
  const onRead = (count: number) => {
    bytes += count;
    if (totalBytes > smallStateBytes) onProgress?.({ bytes, totalBytes, kind: 'verification' });
  };
  await drainConcurrently(unknown, Math.max(minConcurrentFiles, poolFor(totalBytes).threads), async (queue) => {
    for (const file of queue) {
      digests.set(file, await hashFile(file, onRead));
      if (file.version !== undefined) knownDigests.set(file.version, digests.get(file)!);
    }
  });
  return files.map((file) => ({ name: basename(file.path), sha256: digests.get(file)! }));
}

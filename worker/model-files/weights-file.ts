import { stat } from 'node:fs/promises';
import { memoryFile, openFile, type ReadableFile } from '../checkpoint/file.ts';
import { defaultRetry, HttpFile, isTransientStatus } from '../data/shards/http.ts';
import { ProgramError, textOf } from '../program/program-error.ts';
import { isS3, joinLocation } from '../storage/location.ts';
import { defaultStorage } from '../storage/open-storage.ts';
import { withDeadline } from '../storage/retry.ts';
import { StorageError } from '../storage/storage-error.ts';

export function isHttp(location: string): boolean {
  return /^https?:/.test(location);
}

/** Resolves a name in an index or manifest. */
export function siblingOf(location: string, name: string): string {
  if (isHttp(location)) return new URL(name, location).href;
  return isHttp(name) ? name : joinLocation(location, '..', name);
}

/**
 * Opens a path, an `s3://` URL or an HTTP URL for ranged reads.
 * @param timeoutMs longest wait for the headers or the next bytes of an HTTP response
 */
export async function openWeightsFile(location: string, timeoutMs = defaultRetry.timeoutMs): Promise<ReadableFile> {
  if (isHttp(location)) return await openHttp(location, timeoutMs);
  const file = await openFile(location, defaultStorage, { followLinks: true });
  if (file.ok) return file;
  // Throws ENOENT, from which `hayate validate` concludes that only the workers may have the file.
  if (!isS3(location)) await stat(location);
  throw new Error(file.reason);
}

/** A file is held in memory only if its server ignores range requests. */
async function openHttp(url: string, timeoutMs: number): Promise<ReadableFile> {
  const file = new HttpFile(new URL(url), { warn() {}, retry: { ...defaultRetry, timeoutMs } });
  const unavailable = (cause: Error): never => {
    if (cause instanceof ProgramError && !cause.retryable) throw cause;
    const why = textOf(cause.cause ?? cause);
    throw new StorageError('failed', `${file.name} is unavailable: ${why}; check the URL and its server`, cause);
  };
  const abort = new AbortController();
  const timed = <T>(pending: Promise<T>) =>
    withDeadline(pending, () => timeoutMs).catch((cause: Error) => {
      abort.abort();
      return unavailable(cause);
    });
  // Not retried, so that `hayate validate` does not wait for a server that only the workers can reach.
  const probe = await timed(fetch(url, { headers: { range: 'bytes=0-0' }, signal: abort.signal }));
  if (!probe.ok) {
    abort.abort();
    const error = new Error(`the server responded with ${probe.status} ${probe.statusText}`);
    if (isTransientStatus(probe.status)) unavailable(error);
    throw error;
  }
  const content: Uint8Array[] = [];
  const reader: ReadableStreamDefaultReader<Uint8Array> | undefined = probe.body?.getReader();
  if (reader !== undefined)
    for (let next = await timed(reader.read()); !next.done; next = await timed(reader.read())) content.push(next.value);
  if (probe.status !== 206) return concatenate(content.map(memoryFile));
  const bytes = Number(probe.headers.get('content-range')?.split('/')[1]);
  if (!Number.isSafeInteger(bytes)) throw new Error('the server does not report its size');
  const read = async (offset: number, target: Uint8Array) => {
    let done = 0;
    for await (const chunk of file.stream(offset, Math.min(bytes, offset + target.length))) {
      target.set(chunk, done);
      done += chunk.length;
    }
    return done;
  };
  return { bytes, read: (offset, target) => read(offset, target).catch(unavailable) };
}

export function concatenate(files: readonly ReadableFile[]): ReadableFile {
  const read = async (offset: number, target: Uint8Array) => {
    let [start, done] = [0, 0];
    for (const file of files) {
      const at = offset + done - start;
      if (done < target.length && at >= 0 && at < file.bytes) done += await file.read(at, target.subarray(done));
      start += file.bytes;
    }
    return done;
  };
  return { bytes: files.reduce((sum, { bytes }) => sum + bytes, 0), read };
}

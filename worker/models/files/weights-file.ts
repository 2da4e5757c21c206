import path from 'node:path';
import { openFile } from '../../checkpoint/file.ts';
import { ProgramError, textOf } from '../../errors/program-error.ts';
import { formatBytes } from '../../format.ts';
import { nameOf } from '../../io/http.ts';
import { checkRelative, confine } from '../../io/local-files.ts';
import { RequestError } from '../../io/network.ts';
import {
  defaultRetry,
  HttpFile,
  isTransientStatus,
  TimedRequests,
  TransientStatusError,
} from '../../io/storage/http-file.ts';
import { isS3, joinLocation } from '../../io/storage/location.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import { concatenate, memoryFile, type ReadableFile, rangesOf } from '../../io/storage/readable-file.ts';
import { StorageError } from '../../io/storage/storage-error.ts';

export function isHttp(location: string): boolean {
  return /^https?:/i.test(location);
}

/** If a server ignores range requests, a model's files are downloaded into memory, up to this total size. */
const maxBufferedBytes = 1 << 30;

/** The files of one model. `location` is a weights file, or a manifest or index that lists more files. */
export class ModelFiles {
  readonly location: string;
  readonly #timeoutMs: number;
  readonly #buffered = { bytes: 0 };

  /**
   * @param location a path, an `s3://` URL or an HTTP URL
   * @param timeoutMs longest wait for the headers or the next bytes of a response
   */
  constructor(location: string, { timeoutMs = defaultRetry.timeoutMs } = {}) {
    this.location = location;
    this.#timeoutMs = timeoutMs;
  }

  /** Resolves a file name relative to the folder of `location`. Throws OutsideFolderError if it leaves that folder. */
  sibling(name: string): string {
    checkRelative(name);
    return isHttp(this.location) ? new URL(name, this.location).href : joinLocation(this.location, '..', name);
  }

  /** Opens `location`, or a location returned by {@link sibling}, for ranged reads. */
  async open(location = this.location): Promise<ReadableFile> {
    if (isHttp(location)) return await openHttp(location, this.#timeoutMs, this.#buffered);
    // If the file is missing, `confine` throws ENOENT. `hayate validate` tolerates that error, because the file may
    // exist only on the workers.
    const target = isS3(location) ? location : confine(location, path.dirname(this.location));
    const file = await openFile(target, defaultStorage);
    if (file.ok) return file;
    throw new Error(file.reason);
  }
}

async function openHttp(url: string, timeoutMs: number, buffered: { bytes: number }): Promise<ReadableFile> {
  const unavailable = (cause: Error): never => {
    if ((cause instanceof ProgramError || cause instanceof RequestError) && !cause.retryable) throw cause;
    const why = textOf(cause instanceof ProgramError ? (cause.cause ?? cause) : cause);
    throw new StorageError(
      'failed',
      `${nameOf(new URL(url))} is unavailable: ${why}; check the URL and its server`,
      cause,
    );
  };
  using requests = new TimedRequests(timeoutMs);
  // Do not retry this request. The server may be reachable only from the workers, and `hayate validate` must not wait.
  const target = await requests
    .resolve(new URL(url))
    .catch((error: Error) => (error instanceof TransientStatusError ? undefined : unavailable(error)));
  const { status, headers, body, redirect } = await requests
    .getResolved(new URL(url), { range: 'bytes=0-0' }, target)
    .catch(unavailable);
  if (![200, 206, 429].includes(status)) {
    const error = new Error(`the server responded with ${status}`);
    throw isTransientStatus(status) ? unavailable(error) : error;
  }
  const check = (more: number) => {
    if (buffered.bytes + more <= maxBufferedBytes) return;
    const problem = `the server ignores range requests, and the files exceed ${formatBytes(maxBufferedBytes)}`;
    throw new Error(`${problem}; use another server, S3 or a volume`);
  };
  if (status === 200) {
    check(Number(headers['content-length'] ?? 0));
    const content: Uint8Array[] = [];
    const chunks = body[Symbol.asyncIterator]();
    const read = () => chunks.next().catch(unavailable);
    for (let next = await read(); !next.done; next = await read()) {
      check(next.value.length);
      buffered.bytes += next.value.length;
      content.push(next.value);
    }
    return concatenate(content.map(memoryFile));
  }
  const retry = { ...defaultRetry, timeoutMs };
  const file = new HttpFile(new URL(url), { warn() {}, retry, redirect });
  // A 429 response (rate limit) lacks the file size. The server is reachable, so request the size again, with retries.
  const bytes = status === 429 ? await file.size().catch(unavailable) : Number(headers['content-range']?.split('/')[1]);
  if (!Number.isSafeInteger(bytes)) throw new Error('the server does not report its size');
  const { read } = rangesOf(file, bytes);
  return { bytes, read: (offset, target) => read(offset, target).catch(unavailable) };
}

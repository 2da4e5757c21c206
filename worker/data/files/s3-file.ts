import { DataUnavailableError } from '../../errors/data-unavailable.ts';
import { ProgramError, textOf } from '../../errors/program-error.ts';
import { S3Error } from '../../io/storage/s3-client.ts';
import type { Storage } from '../../io/storage/storage.ts';

/** The size of the first range request. It is small, because a stream may be opened only to read a file header. */
const firstRangeBytes = 1 << 20;
const maxRangeBytes = 8 << 20;

/** A dataset shard in S3. It is read with range requests, so that no connection sits idle while training is busy. */
export class S3File {
  readonly name: string;
  readonly #storage: Storage;
  #bytes: number | undefined;

  constructor(url: string, storage: Storage) {
    this.name = url;
    this.#storage = storage;
  }

  async size(): Promise<number> {
    this.#bytes ??= (await this.#storage.stat(this.name).catch(this.#fail))?.bytes;
    const advice = 'S3 prefixes and globs are not expanded, so name the shards with a range such as {000..127}';
    return this.#bytes ?? this.#fail(`there is no such object; ${advice}`);
  }

  async version(): Promise<string | undefined> {
    return (await this.#storage.stat(this.name).catch(this.#fail))?.etag;
  }

  async *stream(start = 0, end = Infinity): AsyncGenerator<Uint8Array> {
    const stop = Math.min(end, await this.size());
    for (let at = start, length = firstRangeBytes; at < stop; length = Math.min(2 * length, maxRangeBytes)) {
      const range = Buffer.alloc(Math.min(length, stop - at));
      const count = await this.#storage.read(this.name, at, range).catch(this.#fail);
      if (count < range.length) this.#fail('the object has changed during training');
      at += count;
      yield range;
    }
  }

  readonly #fail = (cause: unknown): never => {
    const message = `cannot read ${this.name}: ${typeof cause === 'string' ? cause : textOf(cause)}`;
    if (cause instanceof S3Error && cause.isTransient)
      throw new DataUnavailableError(message, { cause, isOutage: true });
    // Report an S3 error as `dataThrew`, so that the job restarts. If the credentials have expired, the restarted
    // worker reads the new credentials.
    throw new ProgramError(cause instanceof S3Error ? 'dataThrew' : 'readFailed', message, { cause });
  };
}

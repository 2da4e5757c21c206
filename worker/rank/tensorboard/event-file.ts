import { setTimeout as sleep } from 'node:timers/promises';
import { isS3 } from '../../storage/location.ts';
import type { Storage } from '../../storage/storage.ts';

export interface EventFileOptions {
  /** Chooses the location of the file. */
  locate: () => Promise<string>;
  storage: Storage;
  /** Called once, with the first error. */
  onFailure: (error: unknown) => void;
}

/** S3 cannot append, so each flush uploads the whole file. */
const s3FlushIntervalMs = 30_000;

/**
 * Appends records in the background, batching those that arrive during a write. Failed writes are retried on the next
 * append, so a temporarily full disk leaves no gap.
 */
export class EventFile {
  readonly #options: EventFileOptions;
  readonly #closing = new AbortController();
  #buffer = Buffer.alloc(0);
  #bytes = 0;
  #writtenBytes = 0;
  #file: string | undefined;
  #writing: Promise<void> | undefined;
  #hasFailed = false;

  constructor(options: EventFileOptions) {
    this.#options = options;
  }

  append(record: Buffer): void {
    const end = this.#bytes + record.length;
    if (end > this.#buffer.length) this.#buffer = Buffer.concat([this.#buffer], 2 * end);
    this.#buffer.set(record, this.#bytes);
    this.#bytes = end;
    this.#writing ??= this.#write();
  }

  /** Resolves when all records are written or writing has failed. */
  async close(): Promise<void> {
    this.#closing.abort();
    await this.#writing;
    if (this.#writtenBytes < this.#bytes) await this.#write();
  }

  async #write(): Promise<void> {
    const { locate, storage, onFailure } = this.#options;
    try {
      this.#file ??= await locate();
      while (this.#writtenBytes < this.#bytes) {
        const content = this.#buffer.subarray(0, this.#bytes);
        await storage.extend(this.#file, content, this.#writtenBytes);
        this.#writtenBytes = content.length;
        if (isS3(this.#file)) await sleep(s3FlushIntervalMs, null, { signal: this.#closing.signal }).catch(() => {});
      }
    } catch (error) {
      if (!this.#hasFailed) onFailure(error);
      this.#hasFailed = true;
    } finally {
      this.#writing = undefined;
    }
  }
}

import type { FileHandle } from 'node:fs/promises';
import { writeAll } from '../../checkpoint/file.ts';

export interface EventFileOptions {
  open: () => Promise<FileHandle>;
  /** Called once, with the first error. */
  onFailure: (error: unknown) => void;
}

/**
 * Appends records in the background, batching those that arrive during a write. Failed writes are retried on the next
 * append, so a temporarily full disk leaves no gap.
 */
export class EventFile {
  readonly #options: EventFileOptions;
  readonly #waiting: Buffer[] = [];
  #file: FileHandle | undefined;
  #bytes = 0;
  #writing: Promise<void> | undefined;
  #hasFailed = false;

  constructor(options: EventFileOptions) {
    this.#options = options;
  }

  append(record: Buffer): void {
    this.#waiting.push(record);
    this.#writing ??= this.#write();
  }

  /** Resolves when all records are written or writing has failed. */
  async close(): Promise<void> {
    await this.#writing;
    if (this.#waiting.length > 0) await this.#write();
    // Network volumes may report a full disk only on close.
    await this.#file?.close().catch((error) => this.#fail(error));
  }

  #fail(error: unknown): void {
    if (!this.#hasFailed) this.#options.onFailure(error);
    this.#hasFailed = true;
  }

  async #write(): Promise<void> {
    try {
      this.#file ??= await this.#options.open();
      while (this.#waiting.length > 0) {
        const records = [...this.#waiting];
        const bytes = Buffer.concat(records);
        // An explicit offset overwrites any partial write left by a full disk.
        await writeAll(this.#file, bytes, this.#bytes);
        this.#bytes += bytes.length;
        this.#waiting.splice(0, records.length);
      }
    } catch (error) {
      this.#fail(error);
    } finally {
      this.#writing = undefined;
    }
  }
}

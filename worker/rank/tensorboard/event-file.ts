import type { FileHandle } from 'node:fs/promises';
import { writeAll } from '../../checkpoint/file.ts';

export interface EventFileOptions {
  open: () => Promise<FileHandle>;
  /** Called once, with the first error. */
  onFailure: (error: unknown) => void;
}

/**
 * Appends records to a file in the background, one write at a time; records that come meanwhile go with the next one. What could not be
 * written is tried again with the next record, so that a disk that was full for a while leaves no gap.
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

  /** Resolves when all records are written, or cannot be. */
  async close(): Promise<void> {
    await this.#writing;
    if (this.#waiting.length > 0) await this.#write();
    // A network volume may say only now that it was full.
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
        // At a place of its own: a part that a full disk has taken is written over.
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

import { ProgramError } from '../../errors/program-error.ts';
import { Thread } from '../../io/thread-calls.ts';
import type { TokenizerSource } from '../tokenizer/tokenizer.ts';
import type { RowFormat } from './documents.ts';
import type { EncodedRow, Encoder, EncodeSettings } from './encode.ts';

export interface EncodeRequest {
  rows: readonly unknown[];
  rowFormat: RowFormat;
}

/** For each row, its tokens or an error message. `problem` is an error that affects all rows. */
export type EncodeResult = { rows: (EncodedRow | string)[] } | { problem: string };

export function encodeRows(encoder: Encoder, { rows, rowFormat }: EncodeRequest): EncodeResult {
  const results: (EncodedRow | string)[] = [];
  for (const row of rows) {
    try {
      results.push(encoder.encodeRow(row, rowFormat));
    } catch (error) {
      if (error instanceof ProgramError) return { problem: error.message };
      results.push((error as Error).message);
    }
  }
  return { rows: results };
}

export interface EncoderSetup {
  source: Pick<TokenizerSource, 'text' | 'config'>;
  settings: EncodeSettings;
}

/**
 * Allows one thread per core, as long as the threads fit in half of the available memory. Each thread holds its own
 * tokenizer, which takes up to 500 MB for a `tokenizer.json` of 32 MiB.
 */
export function maxEncoderThreads({ source }: EncoderSetup, cores: number, availableBytes: number): number {
  const threadBytes = (128 << 20) + 16 * source.text.length;
  return Math.max(1, Math.min(cores, Math.floor(availableBytes / 2 / threadBytes)));
}

/** Distributes requests round-robin over tokenizer threads. Each thread is started when it gets its first request. */
export class EncoderPool {
  readonly #setup: EncoderSetup;
  readonly #size: number;
  readonly #threads: Thread<EncodeRequest, EncodeResult>[] = [];
  #requests = 0;

  constructor(setup: EncoderSetup, size: number) {
    this.#setup = setup;
    this.#size = size;
  }

  encode(request: EncodeRequest): Promise<EncodeResult> {
    const at = this.#requests++ % this.#size;
    this.#threads[at] ??= new Thread(new URL('./encoder-thread.ts', import.meta.url), { workerData: this.#setup });
    const result = this.#threads[at].call(request);
    result.catch(() => {}); // the caller awaits it later
    return result;
  }

  async close(): Promise<void> {
    await Promise.all(this.#threads.map(({ worker }) => worker.terminate()));
  }
}

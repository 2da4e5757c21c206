import { ProgramError, textOf } from '../errors/program-error.ts';

/**
 * Reports a corrupt or truncated sample. If `getItem` throws this error, the sample is skipped, as with `ignore_errors`
 * in a Keras input pipeline. The program's `maxSkippedSamples` limits the skips. Any other error fails the attempt.
 * @example
 * const error = new SampleError('train.jsonl', 'line 12', new SyntaxError('unexpected end of input'));
 */
export class SampleError extends ProgramError {
  /** Path or URL. */
  readonly file: string;
  /** Location in the file or the dataset, such as `line 12` or `byte 4096`. */
  readonly position: string;
  constructor(file: string, position: string, cause: unknown) {
    const message = cause instanceof Error ? cause.message : cause;
    const reason = typeof message === 'string' ? message : textOf(message);
    super('badData', `cannot read ${file} (${position}): ${reason.trim().split('\n', 1)[0]}`, { cause });
    this.file = file;
    this.position = position;
  }
}

/** A sample with more JSON values than this counts as corrupt. Parsing this many objects would take 256 MiB. */
export const maxSampleValues = 4_000_000;

export interface SkippedSample extends Pick<SampleError, 'file' | 'position' | 'message'> {
  /** Whether `message` has advice of its own, which replaces the advice to skip more samples. */
  hasAdvice?: boolean | undefined;
}

/** Counts the distinct corrupt samples of one rank, so a sample that fails in every epoch counts once. */
export class SkipBudget {
  readonly #maxSamples: number;
  readonly #warn: (message: string) => void;
  readonly #skipped = new Set<string>();

  constructor(maxSamples: number, warn: (message: string) => void) {
    this.#maxSamples = maxSamples;
    this.#warn = warn;
  }

  /** Logs a sample that the caller skips. Throws {@link ProgramError} if too many samples have been skipped. */
  readonly skip = ({ file, position, message, hasAdvice }: SkippedSample): void => {
    const key = `${file}\0${position}`;
    if (this.#skipped.has(key)) return;
    if (this.#skipped.size >= this.#maxSamples) {
      const advice = `repair or remove it, or raise the program's maxSkippedSamples, which is ${this.#maxSamples}`;
      throw new ProgramError('badData', hasAdvice ? message : `${message}; ${advice}`);
    }
    this.#skipped.add(key);
    this.#warn(`skipped ${this.#skipped.size} of at most ${this.#maxSamples} samples: ${message}`);
  };
}

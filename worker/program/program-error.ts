import { isAbsolute } from 'node:path';
import { inspect } from 'node:util';
import { isNativeError } from 'node:util/types';

export type ProgramErrorCode =
  | 'moduleMissing'
  | 'moduleFailed'
  | 'notAProgram'
  | 'threw'
  | 'badOptimizer'
  | 'badBatch'
  | 'badWeights';

/** The training program is wrong; the sentence says where and what to do. */
export class ProgramError extends Error {
  override readonly name = 'ProgramError';
  readonly code: ProgramErrorCode;
  readonly retryable = false;
  constructor(code: ProgramErrorCode, message: string, options: { cause?: unknown } = {}) {
    super(message, { cause: options.cause });
    this.code = code;
  }
}

/** training.parameters do not fit the program. All problems at once. */
export class ConfigurationError extends Error {
  override readonly name = 'ConfigurationError';
  readonly code = 'badParameters';
  readonly retryable = false;
  readonly problems: readonly string[];
  constructor(problems: readonly string[]) {
    super(problems.join('; '));
    this.problems = problems;
  }
}

/** Runs code of the program; whatever it throws becomes a {@link ProgramError} that names `part`. */
export function ofProgram<T>(part: string, body: () => T): T {
  try {
    return body();
  } catch (error) {
    throw threw(part, error);
  }
}

/** Turns an error that the program's `part` threw into a {@link ProgramError}. */
export function threw(part: string, error: unknown): ProgramError {
  if (error instanceof ProgramError) return error;
  return new ProgramError('threw', `${part} of the training program threw ${textOf(error)}${adviceOnPath(error)}`, {
    cause: error,
  });
}

/** What to write in place of a relative path at which there is nothing; empty for other errors. */
export function adviceOnPath(error: unknown): string {
  if (!isNativeError(error)) return '';
  const { code, path }: NodeJS.ErrnoException = error;
  if (code !== 'ENOENT' || path === undefined || isAbsolute(path)) return '';
  return `; a relative path counts from the folder in which the worker runs: write new URL('${path}', import.meta.url)`;
}

/** Longest text of an error, and of any other value. */
const maxCharacters = { error: 4000, value: 200 };

/** Describes any value that a program threw or returned, even null and objects that have no text. */
export function textOf(value: unknown): string {
  try {
    // An error of another thread is not a native one here.
    const isError = isNativeError(value) || value instanceof Error;
    if (isError) return `${value.name}: ${value.message}`.slice(0, maxCharacters.error);
    const text = inspect(value, { depth: 1, compact: true, breakLength: Number.POSITIVE_INFINITY });
    return text.length > maxCharacters.value ? `${text.slice(0, maxCharacters.value)} …` : text;
  } catch {
    return 'something that cannot be shown';
  }
}

import { isAbsolute, normalize } from 'node:path';
import { inspect } from 'node:util';
import { isNativeError } from 'node:util/types';

export type ProgramErrorCode =
  | 'moduleMissing'
  | 'moduleFailed'
  | 'notAProgram'
  | 'threw'
  /** `data` or `validation.data` threw. These do IO, so the error may be transient. */
  | 'dataThrew'
  | 'badOptimizer'
  | 'badBatch'
  | 'badWeights';

/** An error in the training program. The message describes the problem and the fix. */
export class ProgramError extends Error {
  override readonly name = 'ProgramError';
  readonly code: ProgramErrorCode;
  readonly retryable: boolean;
  constructor(code: ProgramErrorCode, message: string, options: { cause?: unknown } = {}) {
    super(message, { cause: options.cause });
    this.code = code;
    this.retryable = code === 'dataThrew';
  }
}

/** The training configuration is invalid for this program. Lists all problems at once. */
export class ConfigurationError extends Error {
  override readonly name = 'ConfigurationError';
  readonly code: 'badParameters' | 'memoryBudget' | 'needsXla' | 'unevenBatch';
  readonly retryable = false;
  readonly problems: readonly string[];
  constructor(problems: readonly string[], code: ConfigurationError['code'] = 'badParameters') {
    super(problems.join('; '));
    this.code = code;
    this.problems = problems;
  }
}

/** Runs user code and wraps anything it throws in a {@link ProgramError} that names `part`. */
export function callProgram<T>(part: string, body: () => T): T {
  try {
    return body();
  } catch (error) {
    throw asProgramError(part, error);
  }
}

/** Wraps an error thrown by the program's `part` in a {@link ProgramError}. */
export function asProgramError(part: string, error: unknown): ProgramError {
  if (error instanceof ProgramError) return error;
  const code = part === 'data' || part === 'validation.data' ? 'dataThrew' : 'threw';
  return new ProgramError(code, `${part} of the training program threw ${textOf(error)}${adviceOnPath(error)}`, {
    cause: error,
  });
}

/** A hint for ENOENT on a relative path. Empty for other errors. */
export function adviceOnPath(error: unknown): string {
  if (!isNativeError(error)) return '';
  const { code, path }: NodeJS.ErrnoException = error;
  if (code !== 'ENOENT' || path === undefined || isAbsolute(path)) return '';
  const advice = `write new URL('${path}', import.meta.url), or ./${normalize(path)} for a built-in program`;
  return `; relative paths are resolved against the worker's working directory: ${advice}`;
}

const maxCharacters = { error: 4000, value: 200 };

/** Formats any value that a program threw or returned, including null and objects without `toString`. */
export function textOf(value: unknown): string {
  try {
    // An error from another thread is not a native error here.
    const isError = isNativeError(value) || value instanceof Error;
    if (isError) return `${value.name}: ${value.message}`.slice(0, maxCharacters.error);
    const text = inspect(value, { depth: 1, compact: true, breakLength: Number.POSITIVE_INFINITY });
    return text.length > maxCharacters.value ? `${text.slice(0, maxCharacters.value)} …` : text;
  } catch {
    return 'an unprintable value';
  }
}

import { isAbsolute, normalize } from 'node:path';
import { inspect } from 'node:util';
import { isNativeError } from 'node:util/types';
import { quotation } from '@hayate/crds/quotation.ts';

export type ProgramErrorCode =
  | 'moduleMissing'
  | 'moduleFailed'
  | 'notAProgram'
  | 'threw'
  /** The program's `data` or `validation.data` function threw. Both do I/O, so the error may be transient. */
  | 'dataThrew'
  | 'badOptimizer'
  | DataErrorCode
  | 'badWeights'
  /** The volume of a cache lacks an operation. The job's configuration is at fault, and not its program. */
  | 'volumeUnusable';

/**
 * The faults of data that a retry cannot repair.
 * - `badOption`: an option of a dataset or a transform is invalid.
 * - `readFailed`: a file is missing, or its server refuses the request.
 * - `badData`: the content of a dataset is unusable, for example because it is empty or lacks a column.
 * - `badBatch`: a batch or a sample does not fit the model.
 */
export const dataErrorCodes = ['badOption', 'readFailed', 'badData', 'badBatch'] as const;
type DataErrorCode = (typeof dataErrorCodes)[number];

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

/** Runs `body`, which calls user code. Wraps any error in a {@link ProgramError}. `part` is the function's name. */
export function callProgram<T>(part: string, body: () => T): T {
  try {
    return body();
  } catch (error) {
    throw asProgramError(part, error);
  }
}

export function asProgramError(part: string, error: unknown): ProgramError {
  if (error instanceof ProgramError) return error;
  const code = part === 'data' || part === 'validation.data' ? 'dataThrew' : 'threw';
  return new ProgramError(code, `${part} of the training program threw ${textOf(error)}${adviceOnPath(error)}`, {
    cause: error,
  });
}

/** Returns a hint if `error` is an ENOENT for a relative path, and '' otherwise. */
export function adviceOnPath(error: unknown): string {
  if (!isNativeError(error)) return '';
  const { code, path }: NodeJS.ErrnoException = error;
  if (code !== 'ENOENT' || path === undefined || isAbsolute(path)) return '';
  const advice = `write new URL('${path}', import.meta.url), or ./${normalize(path)} for a built-in program`;
  return `; relative paths are resolved against the worker's working directory: ${advice}`;
}

/** Quotes a value from the data, which only `hayate validate` and the pod's log then show. */
export const quotationOf = (value: unknown): string => quotation(textOf(value));

const maxCharacters = { error: 4000, value: 200 };

/** Formats any value that a program threw or returned, including null and objects without `toString`. */
export function textOf(value: unknown): string {
  try {
    // Check `instanceof` too, because `isNativeError` is false for an error that came from another thread.
    const isError = isNativeError(value) || value instanceof Error;
    if (isError) return `${value.name}: ${value.message}`.slice(0, maxCharacters.error);
    const text = inspect(value, { depth: 1, compact: true, breakLength: Number.POSITIVE_INFINITY });
    return text.length > maxCharacters.value ? `${text.slice(0, maxCharacters.value)} …` : text;
  } catch {
    return 'an unprintable value';
  }
}

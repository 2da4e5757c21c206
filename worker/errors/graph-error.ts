import { EngineError } from './engine-error.ts';
import { textOf } from './program-error.ts';

export type GraphErrorCode = 'dataDependent' | 'noGradient' | 'unsupported' | 'needsXla' | 'modelFailed';

/** The program cannot be captured as a graph. The message names the op and suggests a fix. */
export class GraphError extends Error {
  override readonly name = 'GraphError';
  readonly code: GraphErrorCode;
  readonly retryable = false;
  constructor(code: GraphErrorCode, message: string, options: { cause?: unknown } = {}) {
    super(message, { cause: options.cause });
    this.code = code;
  }
}

const alternatives: Readonly<Record<string, string>> = {
  Complex: 'compute spectra in data',
};

/** Converts a missing-kernel error to a GraphError. Returns undefined for any other error. */
export function missingOp(error: unknown): GraphError | undefined {
  if (error instanceof EngineError && error.code === 'kernelMissing') {
    return new GraphError('unsupported', error.message, { cause: error });
  }
  const missing = error instanceof Error ? /Kernel '(\w+)' not registered/.exec(error.message)?.[1] : undefined;
  if (missing === undefined) return undefined;
  const advice = alternatives[missing] ?? 'write the model without it';
  return new GraphError('unsupported', `${missing} cannot be computed by any engine; ${advice}`, {
    cause: error,
  });
}

/** Wraps an error that was thrown while tracing the training program. `part` says which part was being traced. */
export function asGraphError(part: string, error: unknown, advice = ''): GraphError {
  if (error instanceof GraphError) return error;
  const message = error instanceof Error ? error.message : textOf(error);
  return (
    missingOp(error) ??
    new GraphError('modelFailed', `the program's ${part} failed: ${message}${advice}`, { cause: error })
  );
}

import { EngineError, outOfMemory } from '../../../errors/engine-error.ts';

/** The longest error message, since XLA appends whole modules to some. The error's `cause` has the full text. */
const maxMessageLength = 800;

/** Runs an addon call and converts its error to an {@link EngineError} that names `operation`. */
export function attempt<T>(operation: string, body: () => T): T {
  try {
    return body();
  } catch (error) {
    throw engineErrorOf(operation, error);
  }
}

export function engineErrorOf(operation: string, error: unknown): EngineError {
  if (error instanceof EngineError) return error;
  const { code, message } = error as NodeJS.ErrnoException;
  // Also check the message, because later executions and the autotuner report a failed allocation with other codes.
  if (code === 'RESOURCE_EXHAUSTED' || /out.of.memory/i.test(message)) return outOfMemory(operation, error);
  return new EngineError('kernelFailed', `${operation} failed: ${message.trim().slice(0, maxMessageLength)}`, {
    cause: error,
  });
}

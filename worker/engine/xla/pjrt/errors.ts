import { EngineError, outOfMemory } from '../../../errors/engine-error.ts';

/**
 * Error messages are cut to this length, because XLA may append the text of a whole HLO module. The error's `cause`
 * keeps the full message.
 */
const maxMessageLength = 800;

/** Runs `body`, which calls the native addon. Converts any error to an {@link EngineError} that names `operation`. */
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
  // Check the message too, because XLA sometimes gives an out-of-memory error another code, such as during autotuning.
  if (code === 'RESOURCE_EXHAUSTED' || /out.of.memory/i.test(message)) return outOfMemory(operation, error);
  return new EngineError('kernelFailed', `${operation} failed: ${message.trim().slice(0, maxMessageLength)}`, {
    cause: error,
  });
}

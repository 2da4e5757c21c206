import { EngineError, outOfMemory } from '../../../errors/engine-error.ts';

/** Error messages are cut to this length, because XLA may append a whole module. `cause` keeps the full text. */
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
  // Check the message too, because XLA sometimes reports running out of memory with another code, as in autotuning.
  if (code === 'RESOURCE_EXHAUSTED' || /out.of.memory/i.test(message)) return outOfMemory(operation, error);
  return new EngineError('kernelFailed', `${operation} failed: ${message.trim().slice(0, maxMessageLength)}`, {
    cause: error,
  });
}

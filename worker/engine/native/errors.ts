import { EngineError } from '../engine.ts';
import { attempt as attemptHost, outOfMemory } from '../host-data.ts';
import { isAddonError } from '../install/addon-api.ts';

/** Runs `body` and wraps any error in an {@link EngineError} that names `operation`. */
export function attempt<T>(operation: string, body: () => T): T {
  return attemptHost(operation, () => {
    try {
      return body();
    } catch (error) {
      throw engineErrorOf(operation, error);
    }
  });
}

/** Converts an addon error to an {@link EngineError}. Returns other errors unchanged. */
export function engineErrorOf(operation: string, error: unknown): unknown {
  if (!isAddonError(error)) return error;
  const name = error.op === '' || error.op === operation ? operation : `${operation} (${error.op})`;
  if (error.code === 'RESOURCE_EXHAUSTED') return outOfMemory(name, error);
  return new EngineError('kernelFailed', `${name} failed: ${error.message.split('\n')[0]}`, { cause: error });
}

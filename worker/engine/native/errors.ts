import { EngineError } from '../engine.ts';
import { attempt as attemptHost, outOfMemory } from '../host-data.ts';
import { isAddonError } from '../install/addon-api.ts';

/** What failed if gradients could not be exchanged, for messages. */
export const exchanging = 'the exchange of gradients';

/** Runs `body`. Whatever it throws comes out as an {@link EngineError} that names `what`. */
export function attempt<T>(what: string, body: () => T): T {
  return attemptHost(what, () => {
    try {
      return body();
    } catch (error) {
      throw engineErrorOf(what, error);
    }
  });
}

/** An error of the addon as an {@link EngineError}; any other as it is. */
export function engineErrorOf(what: string, error: unknown): unknown {
  if (!isAddonError(error)) return error;
  const name = error.op === '' || error.op === what ? what : `${what} (${error.op})`;
  if (error.code === 'RESOURCE_EXHAUSTED') return outOfMemory(name, error);
  return new EngineError('kernelFailed', `${name} failed: ${error.message.split('\n')[0]}`, { cause: error });
}

import { EngineError } from './engine.ts';
import type { DType, HostData } from './tensor.ts';

/** Converts `data` to the typed array for `dtype`, copying only if necessary. */
export function ofType(data: HostData, dtype: DType): HostData {
  switch (dtype) {
    case 'float32':
      return data instanceof Float32Array ? data : new Float32Array(data);
    case 'int32':
      return data instanceof Int32Array ? data : Int32Array.from(data);
    case 'bool':
      return data instanceof Uint8Array ? data : Uint8Array.from(data);
  }
}

export const outOfMemoryAdvice = 'set a lower memory.budget, lower globalBatchSize, or use more workers';

export function outOfMemory(operation: string, cause: unknown): EngineError {
  const message = `out of memory while running ${operation}; ${outOfMemoryAdvice}`;
  return new EngineError('outOfMemory', message, { cause });
}

/** Runs `body` and wraps any error in an {@link EngineError} that names `operation`. */
export function attempt<T>(operation: string, body: () => T): T {
  try {
    return body();
  } catch (error) {
    if (error instanceof EngineError) throw error;
    const message = error instanceof Error ? error.message : String(error);
    if (/aborted|out of memory|allocation failed|cannot enlarge memory/i.test(message)) {
      throw outOfMemory(operation, error);
    }
    throw new EngineError('kernelFailed', `${operation} failed: ${message}`, { cause: error });
  }
}

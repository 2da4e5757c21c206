export type EngineErrorCode = 'kernelMissing' | 'outOfMemory' | 'engineMissing' | 'kernelFailed';

export class EngineError extends Error {
  override readonly name = 'EngineError';
  readonly code: EngineErrorCode;
  readonly retryable: boolean;
  constructor(code: EngineErrorCode, message: string, options: { retryable?: boolean; cause?: unknown } = {}) {
    super(message, { cause: options.cause });
    this.code = code;
    this.retryable = options.retryable ?? code === 'outOfMemory';
  }
}

export const outOfMemoryAdvice = 'set a lower memory.budget or training.microBatchSize, or use more workers';

export function outOfMemory(operation: string, cause: unknown): EngineError {
  const message = `out of memory while running ${operation}; ${outOfMemoryAdvice}`;
  return new EngineError('outOfMemory', message, { cause });
}

export class PortInUseError extends Error {
  override readonly name = 'PortInUseError';
  readonly code = 'portInUse';
  readonly retryable = false;
}

export function portInUse(host: string, port: number, advice: string, cause: unknown): PortInUseError {
  const taken = /EADDRINUSE|in use/.test(String(cause));
  const why = taken ? 'is in use by another program' : `cannot be opened (${String(cause)})`;
  return new PortInUseError(`port ${port} on ${host} ${why}; ${advice}`, { cause });
}

/** One field error of a rejected request. Source: meta/v1 StatusCause. */
export interface Cause {
  reason?: string;
  message?: string;
  field?: string;
}

interface Status {
  message?: string;
  reason?: string;
  details?: { causes?: Cause[]; retryAfterSeconds?: number };
}

const transientCodes: ReadonlySet<number> = new Set([0, 408, 409, 410, 429, 500, 502, 503, 504]);

/**
 * A request that the API server rejected or never received. `code` is the HTTP status, or 0 if there was no response.
 * `reason` is the Status reason (such as `AlreadyExists`), `Timeout`, `Unreachable` or `LoginFailed`. `retryable`
 * is true for transient errors.
 */
export class ApiError extends Error {
  override readonly name = 'ApiError';
  readonly code: number;
  readonly reason: string;
  readonly causes: readonly Cause[];
  readonly retryAfterMs: number | undefined;

  constructor(
    code: number,
    reason: string,
    message: string,
    details: { causes?: readonly Cause[]; retryAfterMs?: number | undefined; cause?: unknown } = {},
  ) {
    super(message, details.cause === undefined ? undefined : { cause: details.cause });
    this.code = code;
    this.reason = reason;
    this.causes = details.causes ?? [];
    this.retryAfterMs = details.retryAfterMs;
  }

  /** The server's message without the leading HTTP method and path, for display to users. */
  get serverMessage(): string {
    return this.message.replace(/^[A-Z]+ \/\S*: /, '');
  }

  get retryable(): boolean {
    return transientCodes.has(this.code) && this.reason !== 'AlreadyExists';
  }
}

/** Converts a non-2xx response to an error. The API server sends a Status as `body`, but a proxy may send text. */
export function errorFromResponse(
  code: number,
  body: string,
  retryAfter: string | undefined,
  request: string,
): ApiError {
  let status: Status = {};
  try {
    const parsed: unknown = JSON.parse(body);
    if (typeof parsed === 'object' && parsed !== null) status = parsed;
  } catch {
    status = { message: body.slice(0, 200).trim() };
  }
  const seconds = status.details?.retryAfterSeconds ?? Number(retryAfter);
  return new ApiError(code, status.reason ?? '', `${request}: ${status.message || `HTTP ${code}`}`, {
    causes: status.details?.causes ?? [],
    retryAfterMs: seconds > 0 ? seconds * 1000 : undefined,
  });
}

const hasReason = (error: unknown, code: number, reasons: readonly string[]): boolean =>
  error instanceof ApiError && error.code === code && (reasons.includes(error.reason) || error.reason === '');

export const isLoginFailure = (error: unknown): boolean => error instanceof ApiError && error.reason === 'LoginFailed';
export const isNotFound = (error: unknown): boolean => error instanceof ApiError && error.code === 404;
export const isConflict = (error: unknown): boolean => hasReason(error, 409, ['Conflict']);
export const isAlreadyExists = (error: unknown): boolean => hasReason(error, 409, ['AlreadyExists']);
/** True if the requested resource version has expired. */
export const isGone = (error: unknown): boolean =>
  error instanceof ApiError && (error.code === 410 || error.reason === 'Expired' || error.reason === 'Gone');

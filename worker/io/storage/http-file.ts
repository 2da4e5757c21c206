import { DataUnavailableError } from '../../errors/data-unavailable.ts';
import { ProgramError, textOf } from '../../errors/program-error.ts';
import { type Headers, type HttpResponse, httpGet, isHubFile, nameOf, type Redirect } from '../http.ts';
import { RequestError } from '../network.ts';
import { enforceDeadline, withRetries } from './retry.ts';

export interface RetryPolicy {
  /** How many consecutive requests may fail without progress. */
  attempts: number;
  /** Delay before the first retry. The delay doubles with each further retry. */
  backoffMs: number;
  /** Longest wait for the response headers or for the next bytes. */
  timeoutMs: number;
  /** Source of the jitter, in [0, 1). */
  random: () => number;
}

/** Random numbers for retry jitter. Math.random may be seeded, which would make all ranks retry at the same moment. */
const unseeded = () => crypto.getRandomValues(new Uint32Array(1))[0]! / 2 ** 32;
export const defaultRetry: RetryPolicy = { attempts: 8, backoffMs: 250, timeoutMs: 15_000, random: unseeded };
const maxRetryAfterSeconds = 30;

interface HttpOptions {
  headers?: Headers | undefined;
  warn: (message: string) => void;
  retry?: RetryPolicy;
  /** The redirect target from an earlier request for this file. */
  redirect?: Redirect | undefined;
}

export function isTransientStatus(status: number): boolean {
  return status === 408 || status === 429 || status >= 500;
}

/** The longest wait after a 429 response. The Hugging Face Hub resets its rate limits every five minutes. */
const maxRateLimitSeconds = 300;

/** A response with a status for which {@link isTransientStatus} is true. */
export class TransientStatusError extends Error {
  readonly isRateLimit: boolean;
  /** How long the server asks to wait (RFC 9110, and draft-ietf-httpapi-ratelimit-headers). 0 if it does not say. */
  readonly retryAfterMs: number;

  constructor({ status, headers }: HttpResponse) {
    super(`HTTP ${status}`);
    this.isRateLimit = status === 429;
    const seconds = /\br=0;\s*t=(\d+)/.exec(String(headers['ratelimit']))?.[1] ?? headers['retry-after'];
    const maxSeconds = this.isRateLimit ? maxRateLimitSeconds : maxRetryAfterSeconds;
    this.retryAfterMs = 1000 * Math.min(maxSeconds, Math.max(this.isRateLimit ? 1 : 0, Number(seconds)) || 0);
  }
}

/** Sends HTTP requests, which fail with ETIMEDOUT after `timeoutMs` of silence. Disposing it aborts all requests. */
export class TimedRequests implements Disposable {
  readonly #abort = new AbortController();
  readonly #timeoutMs: () => number;

  constructor(timeoutMs: number) {
    this.#timeoutMs = () => timeoutMs;
  }

  async get(url: URL, headers: Headers, known?: Redirect): Promise<HttpResponse> {
    const response = await enforceDeadline(httpGet(url, headers, this.#abort.signal, known), this.#timeoutMs);
    const chunks = response.body[Symbol.asyncIterator]();
    const next = () => enforceDeadline(chunks.next(), this.#timeoutMs);
    return { ...response, body: { [Symbol.asyncIterator]: () => ({ next }) } };
  }

  /**
   * Asks the Hugging Face Hub for a file's URL on its CDN. The request has no range, because the Hub would sign the URL
   * for only that range. Returns undefined for any other kind of URL, and if the server does not redirect.
   */
  async resolve(url: URL, headers: Headers = {}): Promise<Redirect | undefined> {
    if (!isHubFile(url)) return undefined;
    const response = await enforceDeadline(
      httpGet(url, headers, this.#abort.signal, undefined, 'HEAD'),
      this.#timeoutMs,
    );
    // A rate limit must be waited for. A request with a range would get the same answer, or a URL for one range.
    if (response.status === 429) throw new TransientStatusError(response);
    await Array.fromAsync(response.body).catch(() => {});
    return response.redirect;
  }

  /**
   * Requests `url` from the `target` that {@link resolve} has just returned. If that is refused, asks `url` itself,
   * because a mirror on S3 signs the target for HEAD only.
   */
  async getResolved(url: URL, headers: Headers, target: Redirect | undefined): Promise<HttpResponse> {
    const response = await this.get(url, headers, target);
    const isRefused = target !== undefined && [401, 403].includes(response.status);
    return isRefused ? await this.get(url, headers) : response;
  }

  [Symbol.dispose](): void {
    this.#abort.abort();
  }
}

/** A file that is read with range requests (RFC 9110, section 14). */
export class HttpFile {
  /** The URL without credentials. */
  readonly name: string;
  /** The `Link` header of the last response, with which an API names its next page. */
  link: string | undefined;
  readonly #url: URL;
  readonly #options: HttpOptions;
  #sizeBytes: number | undefined;
  #etag: string | undefined;
  #redirect: Redirect | undefined;
  #resolving: Promise<void> | undefined;
  /** Whether the server has delivered the file without a redirect, as a mirror does. */
  #isServedDirectly = false;
  #hasSentRange = false;

  constructor(url: URL, options: HttpOptions) {
    this.name = nameOf(url);
    this.#url = url;
    this.#options = options;
    this.#redirect = options.redirect;
  }

  async size(): Promise<number> {
    // Get the size by reading the first byte. HEAD could fail, because a URL presigned for GET is valid only for GET.
    if (this.#sizeBytes === undefined) await Array.fromAsync(this.stream(0, 1));
    if (this.#sizeBytes === undefined) throw this.#invalid('the server sends neither Content-Range nor Content-Length');
    return this.#sizeBytes;
  }

  /** False if the server sends the whole file in response to a range request. */
  async acceptsRanges(): Promise<boolean> {
    await this.size();
    return this.#hasSentRange;
  }

  /**
   * Returns a string that identifies the file's content, or undefined if the server sends no strong ETag. The string
   * includes the URL's query, because an ETag is valid for only one exact URL (RFC 9110, section 8.8.3).
   */
  async version(): Promise<string | undefined> {
    if (this.#sizeBytes === undefined) await Array.fromAsync(this.stream(0, 1));
    return this.#etag?.startsWith('"') ? [this.#url.search, this.#sizeBytes, this.#etag].join() : undefined;
  }

  /** Streams the bytes from `start` to `end`. After a network error, resumes at the first missing byte. */
  async *stream(start = 0, end = Infinity): AsyncGenerator<Uint8Array> {
    let offset = start;
    let chunks: AsyncGenerator<Uint8Array> | undefined;
    const next = async () => {
      chunks ??= this.#request(offset, end);
      return await chunks.next().catch((error: unknown) => {
        chunks = undefined;
        this.#redirect = undefined;
        throw error instanceof RequestError ? this.#invalid(error.message) : error;
      });
    };
    try {
      // Each chunk has its own retries, so only failures without progress count.
      for (;;) {
        const chunk = await this.#withRetries(next, offset);
        if (chunk.done) return;
        offset += chunk.value.length;
        yield chunk.value;
      }
    } finally {
      await chunks?.return(undefined);
    }
  }

  async #withRetries<T>(read: () => Promise<T>, offset: number): Promise<T> {
    const { attempts, backoffMs, random } = this.#options.retry ?? defaultRetry;
    try {
      return await withRetries(read, {
        shouldRetry: (error, failures) => !(error instanceof ProgramError) && failures < attempts,
        waitMs: (error, failures) => {
          // Jitter keeps the ranks from retrying in lockstep.
          const jitteredMs = backoffMs * 2 ** (failures - 1) * (0.75 + random() / 2);
          return Math.max(error instanceof TransientStatusError ? error.retryAfterMs : 0, jitteredMs);
        },
        onRetry: (error) => this.#options.warn(`retrying requests to ${this.#url.origin}: ${textOf(error)}`),
      });
    } catch (cause) {
      if (cause instanceof ProgramError) throw cause;
      const message = `cannot read ${this.name} (byte ${offset}) in ${attempts} attempts: ${textOf(cause)}`;
      throw new DataUnavailableError(message, { cause, isOutage: true });
    }
  }

  /** Yields the bytes from `offset` to `end` that one request delivers. Throws if the response ends before `end`. */
  async *#request(offset: number, end: number): AsyncGenerator<Uint8Array> {
    if (offset >= Math.min(end, this.#sizeBytes ?? Infinity)) return;
    using requests = new TimedRequests((this.#options.retry ?? defaultRetry).timeoutMs);
    const response = await this.#get(requests, `bytes=${offset}-${end === Infinity ? '' : end - 1}`);
    let position = this.#accept(response, offset);
    if (response.status === 416) return;
    // Read the response to its end, so that the connection can be reused.
    for await (const value of response.body) {
      if (position + value.length > (this.#sizeBytes ?? Infinity))
        throw this.#invalid('the server sends more bytes than the file has');
      const chunk = value.subarray(Math.max(0, offset - position), end - position);
      position += value.length;
      if (chunk.length > 0) yield chunk;
      if (position > end) break;
    }
    if (position < Math.min(end, this.#sizeBytes ?? 0)) throw new Error('the response ended early');
  }

  /**
   * Sends a request straight to the last redirect target, because the Hugging Face Hub rate-limits redirects to its
   * CDN. If that request fails, for example because the signed URL has expired, falls back to the original URL.
   */
  async #get(requests: TimedRequests, range: string): Promise<HttpResponse> {
    const { headers: others = {} } = this.#options;
    const headers = { ...others, range };
    const known = this.#redirect;
    const direct = known && (await requests.get(this.#url, headers, known));
    if (direct !== undefined && direct.status < 400) return direct;
    if (this.#redirect === known) this.#redirect = undefined;
    // The Hub must not see a range. A request for the whole file needs none, and saves asking for the redirect.
    const omitsRange = isHubFile(this.#url) && range === 'bytes=0-';
    if (!omitsRange && this.#redirect === undefined && !this.#isServedDirectly) await this.#resolve();
    const response = await requests.getResolved(this.#url, omitsRange ? others : headers, this.#redirect);
    this.#redirect = response.redirect;
    this.#isServedDirectly = response.redirect === undefined && response.status < 400;
    return response;
  }

  /** Concurrent reads share one request. */
  #resolve(): Promise<void> {
    const ask = async () => {
      using requests = new TimedRequests((this.#options.retry ?? defaultRetry).timeoutMs);
      this.#redirect = await requests.resolve(this.#url, this.#options.headers);
    };
    this.#resolving ??= ask().finally(() => (this.#resolving = undefined));
    return this.#resolving;
  }

  /** Checks a response, and returns the file offset of its body. Any error other than a ProgramError is retried. */
  #accept(response: HttpResponse, offset: number): number {
    const { status, headers } = response;
    if (isTransientStatus(status)) throw new TransientStatusError(response);
    if (![200, 206, 416].includes(status)) throw new HttpStatusError(this.name, response);
    const [, first = 0, total] = /^bytes (?:(\d+)-\d+|\*)\/(\d+)?/.exec(headers['content-range'] ?? '') ?? [];
    const length = headers['content-encoding'] === undefined ? headers['content-length'] : undefined;
    const size = status === 200 ? length : total;
    if (size !== undefined) {
      if (!Number.isSafeInteger(Number(size))) throw this.#invalid('the server reports an invalid size');
      this.#sizeBytes ??= Number(size);
      if (this.#sizeBytes !== Number(size)) throw this.#invalid('it changed while it was being read');
    }
    this.link = headers['link']?.toString();
    this.#etag ??= headers['etag'];
    this.#hasSentRange ||= status === 206;
    if (status === 206 && Number(first) !== offset) throw this.#invalid('the server sent the wrong range');
    if (status === 200 && offset > 0)
      this.#options.warn(`${this.#url.origin} ignores range requests, so every read starts at the beginning of a file`);
    return Number(first);
  }

  #invalid(problem: string): ProgramError {
    return new ProgramError('readFailed', `cannot read ${this.name}: ${problem}`);
  }
}

/** An HTTP error status that a retry cannot fix, such as 404. */
export class HttpStatusError extends ProgramError {
  readonly status: number;
  /** Whether the Hugging Face Hub has refused, as opposed to its CDN, a proxy or a firewall. */
  readonly isHubRefusal: boolean;

  constructor(file: string, { status, headers, redirect }: HttpResponse) {
    const isRefusal = status === 401 || status === 403;
    const { host } = redirect?.url ?? new URL(file);
    const problem = isRefusal ? `HTTP ${status} from ${host}` : `HTTP ${status}`;
    const isGated = headers['x-error-code'] === 'GatedRepo';
    const isExplainedByHub = redirect === undefined && headers['x-error-message'] !== undefined;
    let advice = 'check the URL and headers';
    if (isGated) advice = 'the repository is gated, so request access on its page, and check HF_TOKEN';
    else if (isRefusal && isExplainedByHub) advice = 'check the name, and HF_TOKEN if the repository is private';
    else if (isRefusal) advice += `, and that no firewall or proxy blocks ${host}`;
    super('readFailed', `cannot read ${file}: ${problem}; ${advice}`);
    this.status = status;
    this.isHubRefusal = isRefusal && (isGated || isExplainedByHub || (redirect === undefined && status === 401));
  }
}

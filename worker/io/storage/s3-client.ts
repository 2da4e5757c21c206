import type { Agent } from 'node:http';
import { Readable } from 'node:stream';
import type { S3, S3ClientConfig, S3ServiceException } from '@aws-sdk/client-s3';
import { Redactor } from '@hayate/crds/redact.ts';
import type { NodeHttpHandler } from '@smithy/node-http-handler';
import { agentFor, RequestError, settingsAdvice } from '../network.ts';
import { enforceDeadline, withRetries } from './retry.ts';
import type { StorageOptions } from './storage.ts';
import { codeOf } from './storage-error.ts';

interface RequestAttempt {
  s3: S3;
  options: { abortSignal: AbortSignal };
  /** Limits how long a promise may make no progress. Use it for the response, and for each chunk of its body. */
  timed: <T>(step: Promise<T>) => Promise<T>;
}

/**
 * The listener for the bytes that a request transfers. The request's abort signal is the key, because the SDK passes it
 * through to the HTTP handler.
 */
const progressListeners = new WeakMap<object, (bytes: number) => void>();

/** Sends S3 requests with deadlines and retries, and gives their errors a `code`. */
export class S3Requests {
  readonly #options: StorageOptions;
  readonly #config: S3ClientConfig;
  #client: Promise<S3> | undefined;
  #hadCredentials = false;

  /** @param config overrides the AWS SDK's environment variables and configuration files */
  constructor(options: StorageOptions, config: S3ClientConfig) {
    this.#options = options;
    this.#config = config;
  }

  /** Sends `request` with a timeout, and retries it on transient errors. `request` must be idempotent. */
  send<T>(location: string, request: (s3: S3, options: RequestAttempt['options']) => Promise<T>): Promise<T> {
    return this.retry(location, ({ s3, options, timed }) => timed(request(s3, options)));
  }

  /** Like {@link send}, but `operation` applies the timeout itself, by wrapping each of its steps in `timed`. */
  async retry<T>(location: string, operation: (current: RequestAttempt) => Promise<T>): Promise<T> {
    const { timeoutMs, onRetry, outlastsOutage, onOutcome } = this.#options;
    // A retry counts as progress only once it gets further than all earlier tries. Otherwise the retries would not end.
    let furthest = { bytes: 0, atMs: performance.now() };
    const attempt = async () => {
      this.#client ??= createClient(this.#config);
      const s3 = await this.#client;
      const abort = new AbortController();
      let latest = { bytes: 0, atMs: 0 };
      progressListeners.set(abort.signal, (bytes) => {
        latest = { bytes: latest.bytes + bytes, atMs: performance.now() };
        if (latest.bytes > furthest.bytes) furthest = latest;
      });
      const timed: RequestAttempt['timed'] = (step) => {
        const startMs = performance.now();
        return enforceDeadline(step, () => timeoutMs() + Math.max(0, latest.atMs - startMs));
      };
      const result = await operation({ s3, options: { abortSignal: abort.signal }, timed }).catch((error: unknown) => {
        abort.abort();
        const failure = new S3Error(error, this.#hadCredentials);
        // Force a new client. An existing client never rereads the credentials file, which may have been renewed.
        if (failure.mayHaveExpired) this.#client = undefined;
        onOutcome?.(failure.isTransient ? `${location} is unavailable (${failure.message})` : undefined);
        throw failure;
      });
      onOutcome?.(undefined);
      this.#hadCredentials = true;
      return result;
    };
    return await withRetries(attempt, {
      shouldRetry: (error) => {
        const stalledMs = performance.now() - furthest.atMs;
        return (error as S3Error).isTransient && (stalledMs < timeoutMs() || outlastsOutage?.() === true);
      },
      onRetry: ({ message }, failures) => {
        if (failures === 1) onRetry?.(`${location} is unavailable (${message}); retrying`);
      },
    });
  }
}

const keyVariables = ['AWS_ACCESS_KEY_ID', 'AWS_SECRET_ACCESS_KEY', 'AWS_SESSION_TOKEN'];

/** Returns the S3 keys in `env` without white space around them. A Secret made from a file ends with a line break. */
export function trimmedKeys(env: Readonly<Record<string, string | undefined>>): Record<string, string> {
  return Object.fromEntries(
    keyVariables.flatMap((name) => (env[name] === undefined ? [] : [[name, env[name].trim()]])),
  );
}

/** Creates an S3 client. The AWS SDK is imported lazily, so that jobs without S3 do not spend time loading it. */
async function createClient(overrides: S3ClientConfig): Promise<S3> {
  const sdk = await import('@aws-sdk/client-s3');
  // Correct the variables instead of passing credentials, so that the SDK still chooses among its sources of them.
  Object.assign(process.env, trimmedKeys(process.env));
  const endpoint = overrides.endpoint ?? (process.env['AWS_ENDPOINT_URL_S3'] || process.env['AWS_ENDPOINT_URL']);
  const config: S3ClientConfig & { ignoreCache: true } = {
    // Make each new client reread the credentials file. By default, the SDK caches that file for the whole process.
    ignoreCache: true,
    // Disable the SDK's own retries. They give up after a few seconds, and do not cover errors in a response body.
    maxAttempts: 1,
    requestHandler: await createHandler(),
    followRegionRedirects: true,
    // Self-hosted servers rarely have a DNS name for each bucket, so put the bucket in the URL path.
    forcePathStyle: Boolean(endpoint),
    // Checkpoints have digests of their own, and the checksum of an object cannot verify a range of it.
    ...(!process.env['AWS_RESPONSE_CHECKSUM_VALIDATION'] && { responseChecksumValidation: 'WHEN_REQUIRED' }),
    ...overrides,
  };
  const { config: resolved } = new sdk.S3(config);
  const region = await resolved.region().catch(() => 'us-east-1');
  // Many self-hosted servers reject the optional CRC headers, whereas a bucket of AWS with Object Lock needs them.
  const isCustom = Boolean(endpoint || (await resolved.serviceConfiguredEndpoint?.()));
  const omitsChecksums = isCustom && !process.env['AWS_REQUEST_CHECKSUM_CALCULATION'];
  return new sdk.S3({ ...(omitsChecksums && { requestChecksumCalculation: 'WHEN_REQUIRED' }), ...config, region });
}

/**
 * Creates an HTTP handler that picks a proxy for each request. One fixed proxy is not enough, because the AWS SDK also
 * calls hosts other than S3, such as STS.
 */
async function createHandler(): Promise<Pick<NodeHttpHandler, 'handle'>> {
  const library = await import('@smithy/node-http-handler');
  const handlers = new Map<Agent, NodeHttpHandler>();
  const timeouts = { connectionTimeout: 5000, socketTimeout: 20_000 };
  return {
    async handle(request, options) {
      const { protocol, hostname, port } = request;
      const agent = agentFor(new URL(`${protocol}//${hostname}:${port ?? ''}`));
      const handler =
        handlers.get(agent) ??
        new library.NodeHttpHandler({ ...timeouts, [protocol === 'https:' ? 'httpsAgent' : 'httpAgent']: agent });
      handlers.set(agent, handler);
      const onBytes = options?.abortSignal && progressListeners.get(options.abortSignal);
      if (onBytes === undefined || !['PUT', 'POST'].includes(request.method))
        return await handler.handle(request, options);
      const isLarge = request.body instanceof Uint8Array && request.body.length > sliceBytes;
      const body = isLarge ? counted(slicesOf(request.body), onBytes) : request.body;
      const { response } = await handler.handle(Object.assign(request.clone(), { body }), options);
      // While S3 completes an upload or a copy, which may take minutes, it sends white space.
      if (response.statusCode === 200) response.body = counted(response.body, onBytes);
      return { response };
    },
  };
}

/** A body is sent in slices of this size, so that its progress shows even on a slow link. */
const sliceBytes = 128 << 10;

function* slicesOf(body: Uint8Array): Generator<Uint8Array> {
  for (let at = 0; at < body.length; at += sliceBytes) yield body.subarray(at, at + sliceBytes);
}

function counted(chunks: Iterable<Uint8Array> | AsyncIterable<Uint8Array>, onBytes: (bytes: number) => void): Readable {
  async function* counting() {
    for await (const chunk of chunks) {
      onBytes(chunk.length);
      yield chunk;
    }
  }
  return Readable.from(counting(), { objectMode: false });
}

const errnoCodes: Readonly<Record<string, string>> = { NoSuchKey: 'ENOENT', NotFound: 'ENOENT' };
const errnoCodesByStatus: Readonly<Record<number, string>> = { 401: 'EACCES', 403: 'EACCES', 507: 'ENOSPC' };
/**
 * The names of transient S3 and STS errors. The HTTP status alone does not identify them. For example,
 * CompleteMultipartUpload can fail with status 200.
 */
const transientNames = new Set([
  'RequestTimeout',
  'RequestTimeTooSkewed',
  'InternalError',
  'SlowDown',
  'Throttling',
  'IDPCommunicationErrorException',
]);

const maxExplanationLength = 500;

/** The server's own text, which names the missing permission. The SDK makes up `Unknown…` if there is none. */
function explanationIn(message = ''): string {
  if (message === '' || message.startsWith('Unknown')) return '';
  return `: ${new Redactor(process.env).text(message).slice(0, maxExplanationLength).replace(/\.$/, '')}`;
}

/** A failed S3 request. `code` is an errno code if one applies, and otherwise the S3 error code. */
export class S3Error extends Error {
  override readonly name = 'S3Error';
  readonly code: string;
  readonly isTransient: boolean;
  readonly mayHaveExpired: boolean;
  /** The HTTP status, if a server has answered. */
  readonly status: number | undefined;

  /** @param hadCredentials whether an earlier request succeeded. If so, a credentials error is treated as transient. */
  constructor(cause: unknown, hadCredentials: boolean) {
    const { name = '', message, $metadata, $fault } = cause as Partial<S3ServiceException>;
    const status = $metadata?.httpStatusCode ?? 0;
    // Drop the code ENOENT, so that a missing credentials file is not mistaken for a missing S3 object.
    const errno = codeOf(cause) === 'ENOENT' ? undefined : codeOf(cause);
    const advice = settingsAdvice(cause);
    const problem = status >= 300 ? `${name} (HTTP ${status})${explanationIn(message)}` : message || errno;
    super(advice === undefined ? problem : `${problem}; ${advice}`, { cause });
    const isMisconfigured = advice !== undefined || cause instanceof RequestError;
    const isNetworkError =
      !isMisconfigured && $fault === undefined && (name === 'TimeoutError' || /^E(?!RR_INVALID)/.test(errno ?? ''));
    const isServerError = [408, 429, 500, 502, 503, 504].includes(status) || transientNames.has(name);
    // A HEAD response has no body that names the error. An expired token then appears only as an unknown 400 error.
    this.mayHaveExpired = name === 'ExpiredToken' || (hadCredentials && status === 400 && name.startsWith('Unknown'));
    const isRefreshError = this.mayHaveExpired || (hadCredentials && name === 'CredentialsProviderError');
    this.status = $metadata?.httpStatusCode;
    this.isTransient = isNetworkError || isServerError || isRefreshError;
    this.code = isMisconfigured ? 'NetworkSettings' : (errnoCodes[name] ?? errnoCodesByStatus[status] ?? errno ?? name);
  }
}

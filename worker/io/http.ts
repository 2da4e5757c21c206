import http, { type IncomingHttpHeaders, type IncomingMessage } from 'node:http';
import https from 'node:https';
import { pipeline, type Readable } from 'node:stream';
import { createBrotliDecompress, createUnzip } from 'node:zlib';
import { hostOf, isInRanges } from '@hayate/crds/no-proxy.ts';
import { formatBytes } from '../format.ts';
import { agentFor, proxyFor, RequestError, settingsAdvice } from './network.ts';

export type Headers = Readonly<Record<string, string>>;

export interface HttpResponse {
  status: number;
  headers: IncomingHttpHeaders;
  /** The body, already decompressed. Read it to the end, or abort the request. */
  body: AsyncIterable<Uint8Array>;
  /** Set if the request was redirected to another origin. */
  redirect: Redirect | undefined;
}

/** The final URL of a chain of redirects, and the IP ranges that requests to this URL must not reach. */
export interface Redirect {
  url: URL;
  forbidden: readonly string[];
}

/** A URL without its userinfo and query, which may hold credentials. */
export const nameOf = (url: URL): string => url.origin + url.pathname;

const maxRedirects = 20;
/** Cloud providers serve the credentials of a node at these addresses. */
const metadataRanges = ['169.254.0.0/16', 'fe80::/10', 'fd00:ec2::/32', '100.100.100.200'];
const loopbackRanges = ['127.0.0.0/8', '0.0.0.0', '::1', '::'];

/**
 * Sends a GET request to a server outside the job, and follows redirects. Uses the proxy if one is configured.
 * `headers` and the credentials in `url` are sent only to the origin of `url`. In contrast, `fetch` would forward a
 * header such as `x-api-key` to any origin.
 * @param known the `redirect` of an earlier response for `url`. If set, the request goes straight to `known.url`.
 * @param method a HEAD request ends at the redirect to the Hub's CDN, and returns that target as `redirect`
 * @throws RequestError if a retry cannot help. Otherwise, throws the connection's error or `signal.reason`.
 */
export async function httpGet(
  url: URL,
  headers: Headers,
  signal: AbortSignal,
  known?: Redirect,
  method: 'GET' | 'HEAD' = 'GET',
): Promise<HttpResponse> {
  const { range } = headers;
  const hasUserinfo = url.username !== '' || url.password !== '';
  let own: Headers | undefined = { ...headers, ...(hasUserinfo && { authorization: basicAuthorization(url) }) };
  if (known !== undefined) own = undefined;
  let forbidden = known?.forbidden ?? [];
  let current = known?.url ?? url;
  for (let redirects = known === undefined ? 0 : 1; redirects <= maxRedirects; redirects++) {
    const refuse = () => new RequestError(`it redirects to ${current.origin}, which is internal to the worker's host`);
    if (isInRanges(hostOf(current), forbidden)) throw refuse();
    const { response, address } = await send(current, own ?? (range === undefined ? {} : { range }), signal, method);
    const { statusCode: status = 0, headers: received } = response;
    const isRedirect = [301, 302, 303, 307, 308].includes(status) && received.location !== undefined;
    const isInternal = isInRanges(address, forbidden);
    if (!isRedirect && !isInternal) {
      const redirect = own === undefined ? { url: current, forbidden } : undefined;
      return { status, headers: received, body: decoded(response), redirect };
    }
    // The answer to HEAD has no body, so its connection can be reused.
    if (method === 'HEAD') response.resume();
    else response.destroy();
    if (isInternal) throw refuse();
    const next = URL.parse(received.location!, nameOf(current));
    if (next === null || !/^https?:$/.test(next.protocol)) throw new RequestError('it redirects to an invalid URL');
    if (next.origin !== url.origin) own = undefined;
    // Forbid redirects to cloud metadata addresses and loopback addresses, unless the first server has such an address
    // itself. The ban also covers redirects within the same origin, because DNS may return a different address for the
    // same host name.
    if (redirects === 0)
      forbidden = [metadataRanges, loopbackRanges].filter((each) => !isInRanges(address, each)).flat();
    if (method === 'HEAD' && own === undefined && !isHubFile(next))
      return { status, headers: received, body: response, redirect: { url: next, forbidden } };
    current = next;
  }
  throw new RequestError(`it redirects more than ${maxRedirects} times`);
}

/** Whether `url` has the form of a file on the Hugging Face Hub, or on a mirror of it. */
export const isHubFile = ({ pathname }: URL): boolean => pathname.includes('/resolve/');

/** Like {@link httpGet}, but sends a POST request if there is a `body`, and follows no redirect. */
export async function httpCall(url: URL, headers: Headers, signal: AbortSignal, body?: string) {
  const { response } = await send(url, headers, signal, body === undefined ? 'GET' : 'POST', body);
  return { status: response.statusCode ?? 0, body: decoded(response) };
}

export function basicAuthorization({ username, password }: Pick<URL, 'username' | 'password'>): string {
  return `Basic ${Buffer.from(unescape(`${username}:${password}`), 'latin1').toString('base64')}`;
}

/** Sends one request. The returned `address` is the server's IP address, or the URL's host name if a proxy is used. */
async function send(
  url: URL,
  given: Headers,
  signal: AbortSignal,
  method: 'GET' | 'HEAD' | 'POST',
  body?: string,
): Promise<{ response: IncomingMessage; address: string }> {
  // Convert the header values to strings, because they may come from a user's program, which is not type-checked.
  const all: Record<string, unknown> = { 'user-agent': 'hayate', 'accept-encoding': 'identity', ...given };
  const headers = Object.entries(all).map(([name, value]) => [name, String(value).trim()] as const);
  if (headers.some(([name, value]) => !/^[\w!#$%&'*+.^`|~-]+$/.test(name) || /[^\t\x20-\x7e]/.test(value)))
    throw new RequestError('a header has a line break or another invalid character; check the token or the headers');
  signal.throwIfAborted();
  const request = (url.protocol === 'https:' ? https : http).request(nameOf(url) + url.search, {
    method,
    headers: Object.fromEntries(headers),
    agent: agentFor(url),
  });
  const { promise, resolve, reject } = Promise.withResolvers<IncomingMessage>();
  let response: IncomingMessage | undefined;
  // Handle `signal` here instead of passing it to Node. Node misses an abort during the proxy's handshake. Node also
  // raises an uncaught error for an abort after the response has ended.
  const abort = () => {
    reject(signal.reason);
    (response ?? request).destroy();
  };
  signal.addEventListener('abort', abort, { once: true });
  request.on('close', () => signal.removeEventListener('abort', abort));
  request.on('response', resolve).on('error', reject).end(body);
  try {
    // Add an empty error listener. Otherwise, a failure before the body is read would be an uncaught exception.
    response = (await promise).on('error', () => {});
  } catch (error) {
    // Retry if the server closed an idle keep-alive connection just as this request reused it.
    if (request.reusedSocket && (error as NodeJS.ErrnoException).code === 'ECONNRESET')
      return await send(url, given, signal, method, body);
    // If all addresses of a host fail, Node throws an AggregateError with no message. Throw its first error instead.
    if (error instanceof AggregateError) throw error.errors[0];
    const advice = settingsAdvice(error);
    throw advice === undefined ? error : new RequestError(`${(error as Error).message}; ${advice}`, { cause: error });
  }
  const isDirect = proxyFor(url, process.env) === undefined;
  const host = hostOf(url) === 'localhost' ? '127.0.0.1' : hostOf(url);
  return { response, address: (isDirect ? response.socket?.remoteAddress : undefined) ?? host };
}

/** Decompresses the body. The request asks for no compression, but object stores may still send a compressed file. */
function decoded(response: IncomingMessage): Readable {
  const encoding = response.headers['content-encoding']?.toLowerCase() ?? '';
  if (!/^((x-)?gzip|deflate|br)$/.test(encoding)) return response;
  return pipeline(response, encoding === 'br' ? createBrotliDecompress() : createUnzip(), () => {});
}

/** Reads a stream into memory. Throws RangeError as soon as it exceeds `maxBytes`. */
export async function readAtMost(chunks: AsyncIterable<Uint8Array>, maxBytes: number): Promise<Buffer> {
  const parts: Uint8Array[] = [];
  let bytes = 0;
  for await (const chunk of chunks) {
    bytes += chunk.length;
    if (bytes > maxBytes) throw new RangeError(`it is larger than ${formatBytes(maxBytes)}`);
    parts.push(chunk);
  }
  return Buffer.concat(parts);
}

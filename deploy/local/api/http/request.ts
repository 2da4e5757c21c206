import type { IncomingMessage, ServerResponse } from 'node:http';
import { createContext, Script } from 'node:vm';
import { CORE_SCHEMA, load } from 'js-yaml';
import { coreVersions, groupList, resourceList, serverVersion } from '../describe/discovery.ts';
import { openApi } from '../describe/openapi.ts';
import {
  badRequest,
  noSuchPath,
  StatusError,
  timedOut,
  tooLarge,
  tooManyRequests,
  unsupportedMediaType,
} from '../errors.ts';
import { extentOf, type Json, maxDepth } from '../kinds/object.ts';
import { decodeProtobuf } from '../kinds/protobuf.ts';
import { apiVersionOf, type ResourceType } from '../kinds/resources.ts';

export interface ResourceTarget {
  type: ResourceType;
  namespace: string | undefined;
  name: string | undefined;
  subresource: string | undefined;
}

export interface WriteOptions {
  dryRun: boolean;
  fieldValidation: 'Strict' | 'Warn' | 'Ignore';
  warnings: string[];
}

export type WriteRequest = ResourceTarget & WriteOptions;

/** Parses a resource path below `/api` or `/apis`, or returns undefined. Throws 404 if the resource is not served. */
export function resourceTarget(pathname: string, types: readonly ResourceType[]): ResourceTarget | undefined {
  const parts = pathname.split('/').slice(1).map(decodePart);
  const core = parts[0] === 'api';
  if (!core && parts[0] !== 'apis') return undefined;
  const apiVersion = core ? parts[1] : `${parts[1]}/${parts[2]}`;
  const rest = parts.slice(core ? 2 : 3).filter((part, index, all) => part !== '' || index < all.length - 1);
  if (rest.length === 0) return undefined;
  const served = types.filter((type) => apiVersionOf(type) === apiVersion);
  const find = (plural: string | undefined, namespaced: boolean | undefined): ResourceType => {
    const type = served.find((t) => t.plural === plural && (namespaced === undefined || t.namespaced === namespaced));
    if (type === undefined) throw noSuchPath();
    return type;
  };
  const inNamespace = rest[0] === 'namespaces' && rest.length > 2 && !['status', 'finalize'].includes(rest[2]!);
  const [plural, name, ...more] = inNamespace ? rest.slice(2) : rest;
  const type = find(plural, inNamespace ? true : undefined);
  // A namespaced object can only be addressed through its namespace.
  if (more.length > 1 || name === '' || (type.namespaced && !inNamespace && name !== undefined)) throw noSuchPath();
  return { type, namespace: inNamespace ? rest[1] : undefined, name, subresource: more[0] };
}

function decodePart(part: string): string {
  try {
    return decodeURIComponent(part);
  } catch {
    throw badRequest(`the path is not encoded as a URL should be: ${part}`);
  }
}

export function writeOptions(query: URLSearchParams): Omit<WriteOptions, 'warnings'> {
  const dryRun = query.getAll('dryRun');
  if (dryRun.some((value) => value !== 'All'))
    throw badRequest(`invalid dryRun option: ${dryRun.join(', ')}; only All is known`);
  const fieldValidation = query.get('fieldValidation') ?? 'Warn';
  if (fieldValidation !== 'Strict' && fieldValidation !== 'Warn' && fieldValidation !== 'Ignore') {
    throw badRequest(`invalid fieldValidation option: ${fieldValidation}; known are Strict, Warn and Ignore`);
  }
  return { dryRun: dryRun.length > 0, fieldValidation };
}

/** Parses an integer query parameter. Throws 400 if it is malformed or below `minimum`. */
export function integerParameter(query: URLSearchParams, name: string, minimum = 0): number | undefined {
  const text = query.get(name);
  if (text === null || text === '') return undefined;
  const value = Number(text);
  if (!/^-?\d{1,15}$/.test(text) || value < minimum) {
    throw badRequest(`the parameter ${name} must be a whole number of at least ${minimum}: ${text}`);
  }
  return value;
}

/** Parses a boolean query parameter. Any value except `false` and `0` is true, including an empty one. */
export function booleanParameter(query: URLSearchParams, name: string): boolean {
  const text = query.get(name);
  return text !== null && text !== 'false' && text !== '0';
}

/** kube-apiserver has the same limit. */
const maxBodyBytes = 3 * 1024 * 1024;
/** An oversized body is read up to this size, so that a 413 can be sent. Beyond that, the connection is closed. */
const maxIgnoredBytes = 64 * 1024 * 1024;
/** Limit on the bodies of all in-flight requests, including {@link chunkOverheadBytes} per chunk. */
const maxInFlightBytes = 64 * 1024 * 1024;
const chunkOverheadBytes = 256;

export const objectTypes: readonly string[] = [
  'application/json',
  'application/yaml',
  'application/vnd.kubernetes.protobuf',
];

export function contentType(request: IncomingMessage): string | undefined {
  return request.headers['content-type']?.split(';')[0]?.trim().toLowerCase();
}

/** Reads a request body. Throws 413 if it is too large, or 429 if all concurrent bodies together are too large. */
export type BodyReader = (request: IncomingMessage) => Promise<Buffer>;

/** Creates the body reader of a server. All requests that it reads share one memory limit. */
export function bodyReader(): BodyReader {
  let inFlightBytes = 0;
  return async (request) => {
    const chunks: Buffer[] = [];
    let length = 0;
    let kept = 0;
    let full = false;
    const forget = (): void => {
      chunks.length = 0;
      inFlightBytes -= kept;
      kept = 0;
    };
    try {
      // Read the whole body even if it is rejected. Otherwise the client could not receive the error response.
      for await (const chunk of request as AsyncIterable<Buffer>) {
        length += chunk.length;
        full ||= inFlightBytes + chunk.length + chunkOverheadBytes > maxInFlightBytes;
        if (length > maxIgnoredBytes) request.destroy();
        if (full || length > maxBodyBytes) forget();
        else {
          chunks.push(chunk);
          kept += chunk.length + chunkOverheadBytes;
          inFlightBytes += chunk.length + chunkOverheadBytes;
        }
      }
      if (length > maxBodyBytes) throw tooLarge(`Request entity too large: limit is ${maxBodyBytes}`);
      if (full) throw tooManyRequests();
      return Buffer.concat(chunks);
    } finally {
      forget();
    }
  };
}

/** Throws 400 if the body is malformed, or 415 if its media type is not in `accepted`. */
export function parseBody(body: Buffer, mediaType: string | undefined, accepted: readonly string[]): Json {
  const type = mediaType ?? 'application/json';
  if (!accepted.includes(type)) throw unsupportedMediaType(accepted);
  const value =
    type === 'application/vnd.kubernetes.protobuf' ? decodeProtobuf(body) : parseText(body.toString(), type);
  const { bytes, depth } = extentOf(value, { bytes: maxBodyBytes, depth: maxDepth });
  if (depth > maxDepth) throw badRequest(`the body is nested deeper than ${maxDepth} levels`);
  // A small YAML body can expand to a huge value through aliases, so check the size again after parsing.
  if (bytes > maxBodyBytes && type.endsWith('yaml'))
    throw tooLarge(`Request entity too large: limit is ${maxBodyBytes}`);
  return value;
}

function parseText(text: string, type: string): Json {
  // If a YAML body looks like JSON, use JSON.parse, which is faster. Parse other YAML with js-yaml, which takes linear
  // time. Hayate's parser for manifests is not used here, because its check for duplicate keys takes quadratic time.
  const json = !type.endsWith('yaml') || /^\s*[{[]/.test(text);
  try {
    return (json ? JSON.parse(text) : load(text, { schema: CORE_SCHEMA })) as Json;
  } catch (error) {
    throw badRequest(`the body is not ${json ? 'JSON' : 'YAML'}: ${(error as Error).message}`);
  }
}

/** Limit on the total characters of a response's warnings, as in kube-apiserver. */
const maxWarnings = 4096;

/** Formats Warning header values. Only printable ASCII is kept, because warnings quote field names from the user. */
function warningHeaders(warnings: readonly string[]): string[] {
  let left = maxWarnings;
  return warnings.flatMap((text) => {
    const shown = text.slice(0, left);
    left -= shown.length;
    const printable = shown.replaceAll(/[^ -~]/g, '?').replaceAll(/["\\]/g, '\\$&');
    return printable === '' ? [] : [`299 - "${printable}"`];
  });
}

export function sendJson(
  response: ServerResponse,
  code: number,
  body: object,
  options: { warnings?: readonly string[]; retryAfterSeconds?: number | undefined } = {},
): void {
  const warnings = warningHeaders(options.warnings ?? []);
  const bytes = Buffer.from(JSON.stringify(body));
  response.writeHead(code, {
    'Content-Type': 'application/json',
    'Content-Length': bytes.length,
    'Cache-Control': 'no-cache, private',
    ...(warnings.length === 0 ? {} : { Warning: warnings }),
    ...(options.retryAfterSeconds === undefined ? {} : { 'Retry-After': options.retryAfterSeconds }),
  });
  response.end(bytes);
}

export function sendText(response: ServerResponse, code: number, text: string): void {
  response.writeHead(code, { 'Content-Type': 'text/plain; charset=utf-8', 'Content-Length': Buffer.byteLength(text) });
  response.end(text);
}

/** Sends an error response. Anything other than a {@link StatusError} becomes a 500 and is passed to `report`. */
export function sendError(
  response: ServerResponse,
  error: unknown,
  warnings: readonly string[],
  report: (error: unknown) => void,
): void {
  // Send nothing if the client has disconnected. But if `error` itself destroyed the response, go on and report it.
  if (response.destroyed && response.errored !== error) return;
  if (!(error instanceof StatusError)) report(error);
  const message = `Internal error occurred: ${error instanceof Error ? error.message : String(error)}`;
  const status = error instanceof StatusError ? error : new StatusError(500, 'InternalError', message);
  if (response.headersSent) response.destroy();
  else {
    const { retryAfterSeconds } = status.details ?? {};
    sendJson(response, status.code, status.toStatus(), { warnings, retryAfterSeconds });
  }
}

// `work` is called from a vm script, because Node can interrupt a script after a timeout, even in synchronous code.
const script = new Script('work()');
const context: { work?: () => unknown } = createContext({});

/**
 * Runs `work`, and throws 504 if it takes longer than `limitMs`. Slow work would block the operator and the kubelet,
 * which share this thread. If the thread was starved of CPU, `work` is retried with twice the timeout.
 * @param work may be interrupted at any point, so it must have no side effects
 * @param attempt a wrapper around each call of `work`
 */
export function withTimeout<T>(limitMs: number, work: () => T, attempt: (run: () => T) => T = (run) => run()): T {
  const startMs = cpuTimeMs();
  for (let timeout = limitMs; ; timeout *= 2) {
    try {
      return attempt(() => runFor(timeout, work));
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ERR_SCRIPT_EXECUTION_TIMEOUT') throw error;
      // Give up if the thread used at least half of `limitMs` in CPU time. Otherwise it was starved of CPU, so retry.
      if (cpuTimeMs() - startMs >= limitMs / 2) throw timedOut(limitMs);
    }
  }
}

function runFor<T>(timeout: number, work: () => T): T {
  context.work = work;
  try {
    return script.runInContext(context, { timeout, displayErrors: false }) as T;
  } finally {
    delete context.work;
  }
}

function cpuTimeMs(): number {
  const { user, system } = process.threadCpuUsage();
  return (user + system) / 1000;
}

export function serverDocuments(types: readonly ResourceType[]): Map<string, object | undefined> {
  const { index, documents } = openApi(types);
  const paths = new Map<string, object | undefined>([
    ['/version', serverVersion],
    ['/api', coreVersions()],
    ['/apis', groupList(types)],
    ['/openapi/v3', index],
  ]);
  for (const type of types) {
    const path = `${type.group === '' ? 'api' : 'apis'}/${apiVersionOf(type)}`;
    paths.set(`/${path}`, resourceList(types, apiVersionOf(type))).set(`/openapi/v3/${path}`, documents.get(path));
  }
  return paths;
}

import type { IncomingMessage } from 'node:http';
import { CORE_SCHEMA, load } from 'js-yaml';
import { badRequest, tooLarge, tooManyRequests, unsupportedMediaType } from '../errors.ts';
import { extentOf, type Json, maxDepth } from '../kinds/object.ts';
import { decodeProtobuf } from '../kinds/protobuf.ts';

/** The same limit as kube-apiserver's. */
const maxBodyBytes = 3 * 1024 * 1024;
/** Oversized bodies up to this size get a 413. Beyond it, the connection is closed without a response. */
const maxIgnoredBytes = 64 * 1024 * 1024;
/** Limit on the bodies of all in-flight requests, including {@link chunkOverheadBytes} per chunk. */
const maxInFlightBytes = 64 * 1024 * 1024;
const chunkOverheadBytes = 256;

export const objectTypes: readonly string[] = [
  'application/json',
  'application/yaml',
  'application/vnd.kubernetes.protobuf',
];

/** Returns the request's media type without parameters. */
export function contentType(request: IncomingMessage): string | undefined {
  return request.headers['content-type']?.split(';')[0]?.trim().toLowerCase();
}

/** Reads a request body. Throws 413 if it is too large, or 429 if in-flight bodies exceed their memory limit. */
export type BodyReader = (request: IncomingMessage) => Promise<Buffer>;

/** Returns a reader whose memory limit is shared by all requests of one server. */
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
      // Drain a rejected body, or the client cannot receive the error on this connection.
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
  // YAML aliases can expand to far more than the body's size.
  if (bytes > maxBodyBytes && type.endsWith('yaml'))
    throw tooLarge(`Request entity too large: limit is ${maxBodyBytes}`);
  return value;
}

function parseText(text: string, type: string): Json {
  // JSON is valid YAML, but JSON.parse is faster. js-yaml runs in linear time, whereas the manifest parser's
  // duplicate-key check is quadratic.
  const json = !type.endsWith('yaml') || /^\s*[{[]/.test(text);
  try {
    return (json ? JSON.parse(text) : load(text, { schema: CORE_SCHEMA })) as Json;
  } catch (error) {
    throw badRequest(`the body is not ${json ? 'JSON' : 'YAML'}: ${(error as Error).message}`);
  }
}

import type { IncomingMessage } from 'node:http';
import { CORE_SCHEMA, load } from 'js-yaml';
import { badRequest, tooLarge, tooManyRequests, unsupportedMediaType } from '../errors.ts';
import { extentOf, type Json, maxDepth } from '../kinds/object.ts';
import { decodeProtobuf } from '../kinds/protobuf.ts';

/** Largest body of a request, as on a real server. */
const maxBodyBytes = 3 * 1024 * 1024;
/** A client whose body is longer than this is disconnected without an answer; up to this size it gets a 413. */
const maxIgnoredBytes = 64 * 1024 * 1024;
/** Limit for the bodies of all current requests together, counting {@link bytesBesideChunk} for each chunk. */
const maxBytesUnderWay = 64 * 1024 * 1024;
const bytesBesideChunk = 256;

/** Media types of objects. */
export const objectTypes: readonly string[] = [
  'application/json',
  'application/yaml',
  'application/vnd.kubernetes.protobuf',
];

/** The media type of a request, without parameters; undefined if it states none. */
export function contentType(request: IncomingMessage): string | undefined {
  return request.headers['content-type']?.split(';')[0]?.trim().toLowerCase();
}

/** Reads the whole body of a request. Throws 413 if it is too large, and 429 while the bodies of other requests need too much memory. */
export type BodyReader = (request: IncomingMessage) => Promise<Buffer>;

/** A reader for all requests of one server. */
export function bodyReader(): BodyReader {
  let underWay = 0;
  return async (request) => {
    const chunks: Buffer[] = [];
    let length = 0;
    let kept = 0;
    let full = false;
    const forget = (): void => {
      chunks.length = 0;
      underWay -= kept;
      kept = 0;
    };
    try {
      // Read a refused body to its end without keeping it: only then can the client receive the error on the same connection.
      for await (const chunk of request as AsyncIterable<Buffer>) {
        length += chunk.length;
        full ||= underWay + chunk.length + bytesBesideChunk > maxBytesUnderWay;
        if (length > maxIgnoredBytes) request.destroy();
        if (full || length > maxBodyBytes) forget();
        else {
          chunks.push(chunk);
          kept += chunk.length + bytesBesideChunk;
          underWay += chunk.length + bytesBesideChunk;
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

/** The body as JSON. Throws 400 for a broken body, 415 for a type that is not among `accepted`. */
export function parseBody(body: Buffer, mediaType: string | undefined, accepted: readonly string[]): Json {
  const type = mediaType ?? 'application/json';
  if (!accepted.includes(type)) throw unsupportedMediaType(accepted);
  const value =
    type === 'application/vnd.kubernetes.protobuf' ? decodeProtobuf(body) : parseText(body.toString(), type);
  const { bytes, depth } = extentOf(value, { bytes: maxBodyBytes, depth: maxDepth });
  if (depth > maxDepth) throw badRequest(`the body is nested deeper than ${maxDepth} levels`);
  // Aliases of YAML may stand for much more than the body has bytes.
  if (bytes > maxBodyBytes && type.endsWith('yaml'))
    throw tooLarge(`Request entity too large: limit is ${maxBodyBytes}`);
  return value;
}

function parseText(text: string, type: string): Json {
  // JSON is valid YAML, but its parser is faster. This YAML parser takes time proportional to the text. The one that reads
  // manifests has better error messages, but compares every key with all others.
  const json = !type.endsWith('yaml') || /^\s*[{[]/.test(text);
  try {
    return (json ? JSON.parse(text) : load(text, { schema: CORE_SCHEMA })) as Json;
  } catch (error) {
    throw badRequest(`the body is not ${json ? 'JSON' : 'YAML'}: ${(error as Error).message}`);
  }
}

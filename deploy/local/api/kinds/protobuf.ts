import { BinaryReader, WireType } from '@bufbuild/protobuf/wire';
import { badRequest } from '../errors.ts';
import type { Json, JsonObject } from './object.ts';

/** The magic number of Kubernetes' protobuf envelope: "k8s" and a zero byte. */
const magic = [0x6b, 0x38, 0x73, 0x00];

const decoder = new TextDecoder();
const text = (bytes: Uint8Array): string => decoder.decode(bytes);

/** Yields a message's length-delimited fields. No other wire type is needed. */
function* fieldsOf(message: Uint8Array): Generator<{ number: number; value: Uint8Array }> {
  const reader = new BinaryReader(message);
  while (reader.pos < reader.len) {
    const field = nextOf(reader);
    if (field !== undefined) yield field;
  }
}

/** Reads the next field, or skips it if it is not length-delimited. Throws 400 if the message is malformed. */
function nextOf(reader: BinaryReader): { number: number; value: Uint8Array } | undefined {
  try {
    const [number, type] = reader.tag();
    if (type === WireType.LengthDelimited) return { number, value: reader.bytes() };
    reader.skip(type, number);
    return undefined;
  } catch (error) {
    throw badRequest(`the protobuf body cannot be read: ${(error as Error).message}`);
  }
}

/** Reads a singular field. As in protobuf, the last occurrence wins. */
function bytesOf(message: Uint8Array, number: number): Uint8Array {
  let last: Uint8Array = new Uint8Array();
  for (const field of fieldsOf(message)) if (field.number === number) last = field.value;
  return last;
}

const stringOf = (message: Uint8Array, number: number): string => text(bytesOf(message, number));

function mapOf(message: Uint8Array, number: number, value: (bytes: Uint8Array) => string): Record<string, string> {
  const entries = new Map<string, string>();
  for (const field of fieldsOf(message)) {
    if (field.number === number) entries.set(stringOf(field.value, 1), value(bytesOf(field.value, 2)));
  }
  return Object.fromEntries(entries);
}

const base64 = (bytes: Uint8Array): string => Buffer.from(bytes).toString('base64');

/** Omits empty strings and empty maps, because protobuf cannot distinguish an empty field from an absent field. */
function filled(fields: Record<string, Json>): JsonObject {
  const empty = (value: Json): boolean =>
    value === '' || (typeof value === 'object' && value !== null && Object.keys(value).length === 0);
  return Object.fromEntries(Object.entries(fields).filter(([, value]) => !empty(value)));
}

function metadata(message: Uint8Array): JsonObject {
  const meta = bytesOf(message, 1);
  return filled({
    name: stringOf(meta, 1),
    generateName: stringOf(meta, 2),
    namespace: stringOf(meta, 3),
    labels: mapOf(meta, 11, text),
    annotations: mapOf(meta, 12, text),
  });
}

/**
 * Decodes the protobuf bodies that `kubectl create` sends for Namespaces, ConfigMaps and Secrets. Throws 400 for other
 * kinds or malformed input.
 */
export function decodeProtobuf(body: Uint8Array): JsonObject {
  if (!magic.every((byte, index) => body[index] === byte))
    throw badRequest('the protobuf body has no Kubernetes envelope');
  const envelope = body.subarray(magic.length);
  const type = bytesOf(envelope, 1);
  const message = bytesOf(envelope, 2);
  const apiVersion = stringOf(type, 1);
  const kind = stringOf(type, 2);
  switch (kind) {
    case 'Namespace':
      return { apiVersion, kind, metadata: metadata(message) };
    case 'ConfigMap':
      return {
        apiVersion,
        kind,
        metadata: metadata(message),
        ...filled({ data: mapOf(message, 2, text), binaryData: mapOf(message, 3, base64) }),
      };
    case 'Secret':
      return {
        apiVersion,
        kind,
        metadata: metadata(message),
        ...filled({ data: mapOf(message, 2, base64), type: stringOf(message, 3), stringData: mapOf(message, 4, text) }),
      };
    default:
      throw badRequest(`a ${kind} is read as JSON only; send it with kubectl apply -f or as application/json`);
  }
}

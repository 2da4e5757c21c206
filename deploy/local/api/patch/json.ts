import { badRequest, StatusError, tooLarge } from '../errors.ts';
import { extentOf, isObject, type Json, type JsonObject, jsonEqual, maxDepth, ownField } from '../kinds/object.ts';
import { setField } from './merge.ts';

/** kube-apiserver's limits on operations per patch and on the total bytes that `copy` operations add. */
const maxOperations = 10_000;
const maxCopiedBytes = 3 * 1024 * 1024;

/**
 * Applies a JSON Patch (RFC 6902) without mutating the arguments. Throws 400 for a malformed patch, 413 for too many
 * operations, and 422 for a failed `test`, a missing path or excessive copying.
 */
export function jsonPatch(document: Json, patch: Json): Json {
  if (!Array.isArray(patch)) throw badRequest('the body of a JSON patch must be a list of operations');
  if (patch.length > maxOperations) {
    throw tooLarge(`The allowed maximum operations in a JSON patch is ${maxOperations}, got ${patch.length}`);
  }
  // Store the document under the key '', because splitting a JSON Pointer at its slashes yields '' as the first key.
  const root: JsonObject = { '': structuredClone(document) };
  let copiedBytes = 0;
  for (const operation of patch) {
    const { op, path, from, value } = isObject(operation) ? operation : {};
    switch (op as unknown) {
      case 'add':
        put(root, path, structuredClone(value));
        break;
      case 'remove':
        take(root, path);
        break;
      case 'replace':
        take(root, path);
        put(root, path, structuredClone(value));
        break;
      case 'move':
        put(root, path, take(root, from));
        break;
      case 'copy': {
        const original = find(root, from).value;
        copiedBytes += checkedBytes(original);
        if (copiedBytes > maxCopiedBytes) {
          throw unfit(`Unable to complete the copy, the copies of this patch add more than ${maxCopiedBytes} bytes`);
        }
        put(root, path, structuredClone(original));
        break;
      }
      case 'test':
        if (!jsonEqual(find(root, path).value, value)) throw unfit(`testing value ${JSON.stringify(path)} failed`);
        break;
      default:
        throw badRequest(`unknown operation in a JSON patch: ${JSON.stringify(op)}`);
    }
  }
  const result = root[''] ?? null;
  checkedBytes(result, Number.POSITIVE_INFINITY);
  return result;
}

/** Returns the size of `value` in bytes, counting only up to `limit`. Throws 422 if `value` is nested too deeply. */
function checkedBytes(value: Json | undefined, limit = maxCopiedBytes): number {
  const { bytes, depth } = extentOf(value, { bytes: limit, depth: maxDepth });
  if (depth > maxDepth) throw unfit(`the result is nested deeper than ${maxDepth} levels`);
  return bytes;
}

function unfit(message: string): StatusError {
  const text = `the server rejected our request due to an error in our request: ${message}`;
  return new StatusError(422, 'Invalid', text, {});
}

const listIndex = /^(?:0|[1-9]\d*)$/;

/** Resolves a pointer to its value, parent and key. Throws 422 if the value is missing, unless `mayMiss` is set. */
function find(root: JsonObject, path: Json | undefined, mayMiss = false) {
  if (typeof path !== 'string' || !/^(?:\/|$)/.test(path)) {
    throw badRequest('path and from of a JSON patch must be text that is empty or starts with a slash');
  }
  const names = path.split('/').map((part) => part.replaceAll('~1', '/').replaceAll('~0', '~'));
  let holder: Json | undefined;
  let value: Json | undefined = root;
  for (const [at, name] of names.entries()) {
    holder = value;
    if (Array.isArray(holder)) value = listIndex.test(name) ? holder[Number(name)] : undefined;
    else value = isObject(holder) ? ownField(holder, name) : undefined;
    if (value === undefined && !(mayMiss && at === names.length - 1)) throw unfit(`the path ${path} does not exist`);
  }
  return { holder, name: names.at(-1) ?? '', value };
}

function take(root: JsonObject, path: Json | undefined): Json | undefined {
  const { holder, name, value } = find(root, path);
  if (Array.isArray(holder)) holder.splice(Number(name), 1);
  else delete (holder as JsonObject)[name];
  return value;
}

function put(root: JsonObject, path: Json | undefined, value: Json | undefined): void {
  if (value === undefined) throw badRequest('this operation of a JSON patch needs a value');
  const { holder, name } = find(root, path, true);
  const end = Array.isArray(holder) ? holder.length : -1;
  const namedIndex = listIndex.test(name) ? Number(name) : Number.POSITIVE_INFINITY;
  const index = name === '-' ? end : namedIndex;
  if (isObject(holder)) setField(holder, name, value);
  else if (Array.isArray(holder) && index <= end) holder.splice(index, 0, value);
  else throw unfit(`the path ${JSON.stringify(path)} does not exist`);
}

import { unknownPodFields } from '@hayate/crds/pod-template.ts';
import { firstCauses } from './causes.ts';
import { badRequest, invalid } from './errors.ts';
import type { WriteRequest } from './http/request.ts';
import { coreCauses, coreDefaults, withoutNulls } from './kinds/core-kinds.ts';
import { unreadableField } from './kinds/core-types.ts';
import { metadataCauses, readMetadata, unknownMetadata } from './kinds/metadata.ts';
import { isObject, type Json, type JsonObject, type KubeObject } from './kinds/object.ts';
import { apiVersionOf, type ResourceType } from './kinds/resources.ts';
import { applyDefaults, prune, validate } from './schema/validate.ts';

/** Maximum number of unknown fields listed in a response. */
const maxUnknownNamed = 100;

/**
 * Decodes a request body into an object of the requested kind. Unknown fields are pruned from custom resources.
 * Depending on `fieldValidation`, they also cause an error or a warning. Throws 400 for a wrong kind or shape.
 */
export function readObject(body: Json, request: WriteRequest): KubeObject {
  const { type } = request;
  if (!isObject(body)) throw badRequest('the body of the request must be one object');
  const apiVersion = apiVersionOf(type);
  if (type.schema !== undefined && typeof body['kind'] !== 'string') {
    throw badRequest(`Object 'Kind' is missing in '${JSON.stringify(body).slice(0, 512)}'`);
  }
  if (body['kind'] !== undefined && body['kind'] !== type.kind) {
    throw badRequest(
      `${JSON.stringify(body['kind'])} in version ${JSON.stringify(body['apiVersion'])} cannot be handled as a ${type.kind}: the kind of the path is ${type.kind}`,
    );
  }
  if (body['apiVersion'] !== undefined && body['apiVersion'] !== apiVersion) {
    throw badRequest(
      `the API version in the data (${JSON.stringify(body['apiVersion'])}) does not match the expected API version (${apiVersion})`,
    );
  }
  const metadata = readMetadata(body, type.kind, type.version);
  const known = withoutUnknown({ ...body, apiVersion, kind: type.kind }, request);
  const object: KubeObject = { ...known, apiVersion, kind: type.kind, metadata };
  const unreadable = type.schema === undefined ? unreadableField(object) : undefined;
  if (unreadable !== undefined) throw badRequest(unreadable);
  return object;
}

function withoutUnknown(body: JsonObject, request: WriteRequest): JsonObject {
  const { type, fieldValidation } = request;
  const pruned =
    type.schema === undefined
      ? { value: withoutNulls(body), unknown: [...unknownMetadata(body), ...unknownInPod(body, type.kind)] }
      : prune(type.schema, body);
  const unknown = pruned.unknown.slice(0, maxUnknownNamed).map((field) => `unknown field "${field}"`);
  if (unknown.length > 0 && fieldValidation === 'Strict') {
    const found = `strict decoding error: ${unknown.join(', ')}`;
    throw badRequest(`${type.kind} in version "${type.version}" cannot be handled as a ${type.kind}: ${found}`);
  }
  if (fieldValidation === 'Warn') request.warnings.push(...unknown);
  return pruned.value;
}

function unknownInPod({ spec }: JsonObject, kind: string): string[] {
  return kind === 'Pod' ? unknownPodFields(spec).map(({ field }) => field) : [];
}

export function withDefaults(type: ResourceType, object: KubeObject): KubeObject {
  if (type.schema === undefined) return coreDefaults(object);
  return applyDefaults(type.schema, object);
}

/** Throws 422 listing all validation errors. */
export function checkValid(type: ResourceType, object: KubeObject, old?: KubeObject): void {
  const causes = [
    ...firstCauses(metadataCauses(object)),
    ...(type.schema === undefined ? firstCauses(coreCauses(object, old)) : validate(type.schema, object, old)),
  ];
  if (causes.length > 0) throw invalid(type, object.metadata.name, causes);
}

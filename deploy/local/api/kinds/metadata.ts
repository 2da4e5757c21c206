import { invalidValue, tooLong } from '../causes.ts';
import { badRequest, type StatusCause } from '../errors.ts';
import { isObject, type JsonObject, type KubeObject, type ObjectMeta } from './object.ts';

const known = new Set(
  (
    'name generateName namespace labels annotations finalizers ownerReferences uid resourceVersion generation ' +
    'creationTimestamp deletionTimestamp deletionGracePeriodSeconds managedFields selfLink clusterName'
  ).split(' '),
);

export function unknownMetadata(object: JsonObject): string[] {
  const metadata = isObject(object['metadata']) ? object['metadata'] : {};
  return Object.keys(metadata)
    .filter((field) => !known.has(field))
    .map((field) => `metadata.${field}`);
}

/** Throws a 400 Bad Request error if the metadata is malformed. */
export function readMetadata(object: JsonObject, kind: string, version: string): ObjectMeta {
  const metadata = object['metadata'] ?? {};
  const refuse = (field: string, wanted: string): never => {
    throw badRequest(`${kind} in version "${version}" cannot be handled as a ${kind}: ${field} must be ${wanted}`);
  };
  if (!isObject(metadata)) return refuse('metadata', 'an object');
  for (const field of ['name', 'generateName', 'namespace', 'uid', 'resourceVersion']) {
    const value = metadata[field];
    if (value !== undefined && value !== null && typeof value !== 'string') refuse(`metadata.${field}`, 'a string');
  }
  for (const field of ['labels', 'annotations']) {
    const value = metadata[field] ?? {};
    if (!isObject(value) || Object.values(value).some((text) => typeof text !== 'string')) {
      refuse(`metadata.${field}`, 'an object of strings');
    }
  }
  const finalizers = metadata['finalizers'] ?? [];
  if (!Array.isArray(finalizers) || finalizers.some((text) => typeof text !== 'string')) {
    refuse('metadata.finalizers', 'a list of strings');
  }
  for (const field of ['ownerReferences', 'managedFields']) {
    const value = metadata[field] ?? [];
    if (!Array.isArray(value) || !value.every(isObject)) refuse(`metadata.${field}`, 'a list of objects');
  }
  const present = Object.entries(metadata).filter(([, value]) => value !== null && value !== '');
  return { name: '', ...Object.fromEntries(present) };
}

/** Takes the fields that a client may set from `wanted`, and all other fields from `old`. */
export function updatedMetadata(old: ObjectMeta, wanted: ObjectMeta): ObjectMeta {
  const { labels: _, annotations: __, finalizers: ___, ownerReferences: ____, ...kept } = old;
  return { ...kept, ...settable(wanted) };
}

export function settable(wanted: ObjectMeta): Partial<ObjectMeta> {
  const result: Partial<ObjectMeta> = {};
  const filled = <T extends object>(value: T | undefined): value is T =>
    value !== undefined && Object.keys(value).length > 0;
  if (filled(wanted.labels)) result.labels = wanted.labels;
  if (filled(wanted.annotations)) result.annotations = wanted.annotations;
  if (filled(wanted.finalizers)) result.finalizers = [...new Set(wanted.finalizers)];
  if (filled(wanted.ownerReferences)) result.ownerReferences = wanted.ownerReferences;
  return result;
}

const label = '[a-z0-9]([-a-z0-9]*[a-z0-9])?';
const subdomain = String.raw`${label}(\.${label})*`;
const labelRule = `a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '${label}')`;
const subdomainRule = `a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '${subdomain}')`;
/** The maximum length of a label or annotation key: a 253-character prefix, a slash and a 63-character name. */
const maxQualified = 317;
const qualifiedPattern = /^(?:[a-z0-9](?:[-a-z0-9.]*[a-z0-9])?\/)?[A-Za-z0-9](?:[-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$/;
const valuePattern = /^(?:[A-Za-z0-9](?:[-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?)?$/;
const qualifiedRule = `name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')`;
const valueRule = `a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')`;

/** Validates the name, labels, annotations and owner references. A value that is too long gets no pattern check. */
export function* metadataCauses(object: KubeObject): Generator<StatusCause> {
  const { name, labels = {}, annotations = {}, ownerReferences = [] } = object.metadata;
  const asLabel = object.kind === 'Namespace' || object.kind === 'Service';
  const longest = asLabel ? 63 : 253;
  if (name.length > longest) yield invalidValue('metadata.name', name, `must be no more than ${longest} bytes`);
  else if (!new RegExp(`^${asLabel ? label : subdomain}$`).test(name)) {
    yield invalidValue('metadata.name', name, asLabel ? labelRule : subdomainRule);
  }
  for (const [key, value] of Object.entries(labels)) {
    if (!isQualified(key)) yield invalidValue('metadata.labels', key, qualifiedRule);
    if (value.length > 63) yield invalidValue('metadata.labels', value, 'must be no more than 63 bytes');
    else if (!valuePattern.test(value)) yield invalidValue('metadata.labels', value, valueRule);
  }
  let annotationBytes = 0;
  for (const [key, value] of Object.entries(annotations)) {
    if (!isQualified(key)) yield invalidValue('metadata.annotations', key, qualifiedRule);
    annotationBytes += Buffer.byteLength(key) + Buffer.byteLength(value);
  }
  if (annotationBytes > 262_144) yield tooLong('metadata.annotations', 262_144);
  for (const [index, owner] of ownerReferences.entries()) {
    for (const field of ['apiVersion', 'kind', 'name', 'uid'] as const) {
      if (typeof owner[field] === 'string' && owner[field] !== '') continue;
      yield invalidValue(`metadata.ownerReferences[${index}].${field}`, '', 'must not be empty');
    }
  }
}

function isQualified(key: string): boolean {
  return key.length <= maxQualified && qualifiedPattern.test(key);
}

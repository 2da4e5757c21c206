import { badRequest, noSuchPath } from '../errors.ts';
import { apiVersionOf, type ResourceType } from '../kinds/resources.ts';

/** A parsed resource path. */
export interface ResourceTarget {
  type: ResourceType;
  namespace: string | undefined;
  name: string | undefined;
  subresource: string | undefined;
}

/** Options of a write, from the query. */
export interface WriteOptions {
  dryRun: boolean;
  fieldValidation: 'Strict' | 'Warn' | 'Ignore';
  /** Collects the response's Warning headers. */
  warnings: string[];
}

export interface WriteRequest extends WriteOptions {
  type: ResourceType;
  namespace: string | undefined;
  name: string | undefined;
  subresource: string | undefined;
}

/**
 * Parses the path of a resource below `/api` or `/apis`. Returns undefined for any other path. Throws 404 if the
 * resource is not served.
 */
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

/** Throws 400 if an option is invalid. */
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

/** metav1.StatusCause. `field` is a path such as `spec.a[0].b`. */
export interface StatusCause {
  reason: string;
  message: string;
  field: string;
}

/** The resource that an error refers to. kube-apiserver uses the plural in some messages and the kind in others. */
export interface ResourceName {
  group: string;
  plural: string;
  kind: string;
}

interface StatusDetails {
  name?: string;
  group?: string;
  kind?: string;
  uid?: string;
  causes?: StatusCause[];
  retryAfterSeconds?: number;
}

/** An error that is sent to the client as a metav1.Status. Its message uses the wording of kube-apiserver. */
export class StatusError extends Error {
  readonly code: number;
  readonly reason: string;
  readonly details: StatusDetails | undefined;
  /** True if the same request may succeed later. */
  readonly retryable: boolean;

  constructor(code: number, reason: string, message: string, details?: StatusDetails) {
    super(message);
    this.name = 'StatusError';
    this.code = code;
    this.reason = reason;
    this.details = details;
    this.retryable = code === 409 || code === 429 || code >= 500;
  }

  toStatus(): object {
    return {
      kind: 'Status',
      apiVersion: 'v1',
      metadata: {},
      status: 'Failure',
      message: this.message,
      reason: this.reason,
      ...(this.details === undefined ? {} : { details: this.details }),
      code: this.code,
    };
  }
}

/** Returns the plural name with its API group, such as `trainingjobs.hayate.dev`. Core resources have no suffix. */
export function qualifiedResource(resource: ResourceName): string {
  return resource.group === '' ? resource.plural : `${resource.plural}.${resource.group}`;
}

export function details(resource: ResourceName, name: string): StatusDetails {
  return { name, ...(resource.group === '' ? {} : { group: resource.group }), kind: resource.plural };
}

export function notFound(resource: ResourceName, name: string): StatusError {
  const message = `${qualifiedResource(resource)} "${name}" not found`;
  return new StatusError(404, 'NotFound', message, details(resource, name));
}

export function noSuchPath(): StatusError {
  return new StatusError(404, 'NotFound', 'the server could not find the requested resource', {});
}

export function alreadyExists(resource: ResourceName, name: string): StatusError {
  const message = `${qualifiedResource(resource)} "${name}" already exists`;
  return new StatusError(409, 'AlreadyExists', message, details(resource, name));
}

export function conflict(resource: ResourceName, name: string, why?: string): StatusError {
  const because = why ?? 'the object has been modified; please apply your changes to the latest version and try again';
  const message = `Operation cannot be fulfilled on ${qualifiedResource(resource)} "${name}": ${because}`;
  return new StatusError(409, 'Conflict', message, details(resource, name));
}

export function invalid(resource: ResourceName, name: string, causes: readonly StatusCause[]): StatusError {
  const kind = resource.group === '' ? resource.kind : `${resource.kind}.${resource.group}`;
  const texts = causes.map((cause) => `${cause.field}: ${cause.message}`);
  const text = texts.length === 1 ? texts[0]! : `[${texts.join(', ')}]`;
  return new StatusError(422, 'Invalid', `${kind} "${name}" is invalid: ${text}`, {
    name,
    ...(resource.group === '' ? {} : { group: resource.group }),
    kind: resource.kind,
    causes: [...causes],
  });
}

export const badRequest = (message: string) => new StatusError(400, 'BadRequest', message);

export const forbidden = (message: string, about?: StatusDetails) => new StatusError(403, 'Forbidden', message, about);

export function methodNotAllowed(): StatusError {
  const message = 'the server does not allow this method on the requested resource';
  return new StatusError(405, 'MethodNotAllowed', message, {});
}

export function expired(version: number, oldest: number): StatusError {
  return new StatusError(410, 'Expired', `too old resource version: ${version} (${oldest})`);
}

export const tooLarge = (message: string) => new StatusError(413, 'RequestEntityTooLarge', message);

export function tooManyRequests(): StatusError {
  const message = 'the server has received too many requests and has asked us to try again later';
  return new StatusError(429, 'TooManyRequests', message, { retryAfterSeconds: 1 });
}

/** 504: handling the request blocked the server for longer than `limitMs`. */
export function timedOut(limitMs: number): StatusError {
  const message = `Timeout: the request was given up after ${limitMs} ms of work; ask for less at once`;
  return new StatusError(504, 'Timeout', message);
}

export function unsupportedMediaType(accepted: readonly string[]): StatusError {
  const message = `the body of the request was in an unknown format - accepted media types include: ${accepted.join(', ')}`;
  return new StatusError(415, 'UnsupportedMediaType', message);
}

export const notImplemented = (message: string) => new StatusError(501, 'NotImplemented', message);

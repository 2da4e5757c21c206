import { StatusError } from '../errors.ts';
import type { ResourceType } from './resources.ts';

/** The representation that the client requested. */
export type Form = 'plain' | 'table' | 'metadata';

/** One media type of an Accept header. */
export interface MediaType {
  name: string;
  parameters: Record<string, string>;
}

/** Parses an Accept header in order. `q` is ignored, because Kubernetes clients list types by preference. */
export function mediaTypes(header: string): MediaType[] {
  return header
    .split(',')
    .map((part) => part.split(';').map((chunk) => chunk.trim()))
    .filter(([name]) => name !== undefined && name !== '')
    .map(([name = '', ...chunks]) => ({
      name: name.toLowerCase(),
      parameters: Object.fromEntries(
        chunks.map((chunk) => chunk.split('=', 2)).map(([key = '', value = '']) => [key, value]),
      ),
    }));
}

/** Returns the first supported representation, or plain JSON if there is no header. Throws 406. */
export function acceptedForm(header: string | undefined): Form {
  const accepted = mediaTypes(header ?? '');
  if (accepted.length === 0) return 'plain';
  for (const { name, parameters } of accepted) {
    if (!['application/json', 'application/*', '*/*'].includes(name)) continue;
    const as = parameters['as'];
    if (as === undefined) return 'plain';
    if (parameters['g'] !== 'meta.k8s.io' || !['v1', 'v1beta1'].includes(parameters['v'] ?? '')) continue;
    if (as === 'Table') return 'table';
    if (as === 'PartialObjectMetadata' || as === 'PartialObjectMetadataList') return 'metadata';
  }
  throw new StatusError(406, 'NotAcceptable', 'only the following media types are accepted: application/json');
}

/** Determines how objects are rendered in a response. */
export interface View {
  type: ResourceType;
  form: Form;
  /**
   * Query parameter of a Table: rows have the metadata (the default), the whole object (`Object`) or nothing (`None`).
   */
  includeObject: string | null;
  /** Reference time for Age columns. */
  now: Date;
}

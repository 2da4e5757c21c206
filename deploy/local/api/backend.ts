import { randomBytes } from 'node:crypto';
import { qualifiedResource } from './errors.ts';
import type { KubeObject } from './kinds/object.ts';
import type { ResourceType } from './kinds/resources.ts';
import type { Store } from './store.ts';

export interface Backend {
  store: Store;
  types: readonly ResourceType[];
  now: () => Date;
  /** Admission warnings for a newly created object. kubectl prints them. */
  warningsOf: (object: KubeObject) => readonly string[];
}

/** The key of a resource type in the store. The key does not depend on the API version. */
export function storeKey(type: Pick<ResourceType, 'group' | 'plural' | 'kind'>): string {
  return qualifiedResource(type);
}

const nameAlphabet = 'bcdfghjklmnpqrstvwxz2456789';

/** Returns a five-character suffix for generateName. The alphabet has no vowels, to avoid forming words. */
export function nameSuffix(): string {
  return [...randomBytes(5)].map((byte) => nameAlphabet[byte % nameAlphabet.length]).join('');
}

export function typeOfKey(backend: Backend, key: string): ResourceType | undefined {
  return backend.types.find((type) => storeKey(type) === key);
}

import { qualifiedResource } from './errors.ts';
import type { KubeObject } from './kinds/object.ts';
import type { ResourceType } from './kinds/resources.ts';
import type { Store } from './store.ts';

export interface Backend {
  store: Store;
  types: readonly ResourceType[];
  now: () => Date;
  randomBytes: (count: number) => Uint8Array;
  /** Admission warnings for a newly created object. kubectl prints them. */
  warningsOf: (object: KubeObject) => readonly string[];
}

/** The key of a resource type in the store. The key does not depend on the API version. */
export function storeKey(type: Pick<ResourceType, 'group' | 'plural' | 'kind'>): string {
  return qualifiedResource(type);
}

const nameAlphabet = 'bcdfghjklmnpqrstvwxz2456789';

/** Returns a five-character suffix for generateName. The alphabet has no vowels, to avoid forming words. */
export function nameSuffix(randomBytes: (count: number) => Uint8Array): string {
  return [...randomBytes(5)].map((byte) => nameAlphabet[byte % nameAlphabet.length]).join('');
}

export function newUid(randomBytes: (count: number) => Uint8Array): string {
  const bytes = Uint8Array.from(randomBytes(16));
  bytes[6] = (bytes[6]! & 0x0f) | 0x40;
  bytes[8] = (bytes[8]! & 0x3f) | 0x80;
  const hex = Buffer.from(bytes).toString('hex');
  return [hex.slice(0, 8), hex.slice(8, 12), hex.slice(12, 16), hex.slice(16, 20), hex.slice(20)].join('-');
}

export function typeOfKey(backend: Backend, key: string): ResourceType | undefined {
  return backend.types.find((type) => storeKey(type) === key);
}

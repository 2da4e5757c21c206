import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { ModelLocation } from '../../program/pretrained.ts';
import type { Repository } from './repository.ts';

type License = NonNullable<ModelLocation['license']>;

const cardName = 'README.md';
const maxMetadataBytes = 256 << 10;

/**
 * Reads the license from the YAML at the start of a model card. A list of licenses gives its first. An export whose
 * user has chosen no license gives that of its own base model.
 */
export function licenseIn(card: string): License | undefined {
  const [, metadata = ''] = /^\uFEFF?\s*---\r?\n(.*?)^---/ms.exec(card) ?? [];
  const valueOf = (key: string) =>
    new RegExp(String.raw`^${key}:[\s["'-]{0,40}(?!null\b)(\w[\w.+-]{0,99})["']?[ \t]*(?:[,\]#]|$)`, 'm').exec(
      metadata,
    )?.[1];
  const key = valueOf('license') === undefined ? 'base_model_license' : 'license';
  const id = valueOf(key);
  const name = valueOf(`${key}_name`);
  return id === undefined ? undefined : { id, ...(name !== undefined && { name }) };
}

/** Returns undefined if the model has no readable card, because training does not depend on it. */
export async function licenseOf({ names, fetch }: Pick<Repository, 'names' | 'fetch'>): Promise<License | undefined> {
  if (!names.includes(cardName)) return undefined;
  try {
    const [path] = (await fetch([cardName])) as [string];
    const start = Buffer.alloc(maxMetadataBytes);
    return licenseIn(start.toString('utf8', 0, await defaultStorage.read(path, 0, start)));
  } catch {
    return undefined;
  }
}

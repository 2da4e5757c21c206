import { createHash } from 'node:crypto';
import { readdirSync, readFileSync, statSync } from 'node:fs';
import path from 'node:path';

/** Tests, hidden files, and what installing or building leaves in a checkout. None of them makes two builds differ. */
const ignored = /^(\..*|node_modules|__pycache__|prebuilt|testing|.*\.test\.ts)$/;

/** Hashes the names and the contents of files and folders within `root`. Times, modes and `root` do not count. */
export function sourceDigest(root: string, sources: readonly string[]): string {
  const hash = createHash('sha256');
  const add = (name: string): void => {
    const file = path.join(root, name);
    if (statSync(file).isDirectory()) {
      for (const child of readdirSync(file).sort()) if (!ignored.test(child)) add(`${name}/${child}`);
      return;
    }
    const content = readFileSync(file);
    hash.update(`${name}\0${content.length}\0`).update(content);
  };
  for (const source of sources) add(source);
  return hash.digest('hex');
}

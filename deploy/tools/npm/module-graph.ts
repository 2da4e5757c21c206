import { readFileSync, statSync } from 'node:fs';
import path from 'node:path';
import { referencesIn } from '../../../worker/program/references.ts';
import type { Resolve } from '../../../worker/program/resolution.ts';

/**
 * Statically finds every project file that the entry points import or read. Returns sorted paths relative to `root`.
 * @throws if an import cannot be resolved
 */
export function loadedFiles(root: string, entries: readonly string[], resolve: Resolve): string[] {
  const found = new Set<string>();
  const problems: string[] = [];
  const waiting = entries.map((entry) => path.join(root, entry));
  for (let file = waiting.pop(); file !== undefined; file = waiting.pop()) {
    if (found.has(file) || file.includes('/node_modules/')) continue;
    if (!file.startsWith(`${root}/`)) {
      problems.push(`${file} is needed and lies outside of ${root}.`);
      continue;
    }
    found.add(file);
    const { modules, files } = referencesIn(file, readFileSync(file, 'utf8'));
    waiting.push(...files.filter(isFile));
    for (const { reference, specifier } of modules) {
      const target = resolve(reference, specifier, file);
      if (target !== undefined && target !== 'builtin' && isFile(target)) waiting.push(target);
      else if (target !== 'builtin') {
        problems.push(`${path.relative(root, file)} needs ${specifier}, which is not here; run npm install.`);
      }
    }
  }
  if (problems.length > 0) throw new Error(problems.join('\n'));
  return [...found].map((file) => path.relative(root, file)).sort();
}

function isFile(file: string): boolean {
  return statSync(file, { throwIfNoEntry: false })?.isFile() === true;
}

import { execFileSync } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import path from 'node:path/posix';
import { parseSource } from '../../contract/import-graph.ts';

/** Every test depends on these. */
const globalFiles = /^(package(-lock)?\.json|\.mocharc\.json|test\/tools\/tiers\/default-engine\.ts)$/;

/** A string that may be a path, up to its end or to its first placeholder. */
const pathLiteral = /['`]((?:\.\.?|[\w.-]+)\/[\w./-]*)/g;

/**
 * Lists what a module loads or reads: its imports, and the files and folders that its strings name. Threads, child
 * processes and fixtures are found through those strings.
 */
export function dependenciesOf(file: string, text: string): string[] {
  const { imports, runtimeImports } = parseSource(file, text);
  const named = [...text.matchAll(pathLiteral)].map(([, literal = '']) => {
    const resolved = /^\.\.?\//.test(literal) ? path.join(path.dirname(file), literal) : literal;
    return resolved.replace(/\/$/, '');
  });
  // A module that names a folder above itself is looking for the root of the repository or of its package.
  const isAbove = (target: string) => target === '.' || file.startsWith(`${target}/`);
  return [...runtimeImports, ...named.filter((target) => !imports.includes(target) && !isAbove(target))];
}

/**
 * Selects the tests that depend on a changed file, directly or through other modules.
 * @param dependencies by module. A dependency on a folder is one on each file in it.
 */
export function reachedTests(
  tests: readonly string[],
  changed: readonly string[],
  dependencies: ReadonlyMap<string, readonly string[]>,
): string[] {
  if (changed.some((file) => globalFiles.test(file))) return [...tests];
  const edges = [...dependencies].flatMap(([module, targets]) => targets.map((target) => ({ module, target })));
  const readersOf = Map.groupBy(edges, ({ target }) => target);
  const reached = new Set(changed);
  for (const file of reached) {
    // The other modules of a folder do not load its tests.
    if (file.endsWith('.test.ts')) continue;
    for (let target = file; target !== '.'; target = path.dirname(target))
      for (const { module } of readersOf.get(target) ?? []) reached.add(module);
  }
  return tests.filter((file) => reached.has(file));
}

const git = (...args: string[]) =>
  execFileSync('git', args, { encoding: 'utf8', maxBuffer: 2 ** 26 })
    .split('\0')
    .filter((name) => name !== '');

/** Selects the tests that the changes since the branch left `base` can reach, including uncommitted changes. */
export function changedTests(tests: readonly string[], base: string): string[] {
  const untracked = git('ls-files', '-z', '--others', '--exclude-standard');
  const changed = [...git('diff', '-z', '--name-only', '--no-renames', '--merge-base', base), ...untracked];
  const modules = [...git('ls-files', '-z'), ...untracked].filter((file) => /\.[jt]s$/.test(file) && existsSync(file));
  const dependencies = new Map(modules.map((file) => [file, dependenciesOf(file, readFileSync(file, 'utf8'))]));
  return reachedTests(tests, changed, dependencies);
}

import path from 'node:path/posix';
import { parseSync } from 'oxc-parser';

export interface Source {
  /** Relative to the repository root. */
  file: string;
  text: string;
  /** Imported files and packages: static, dynamic, re-exported and type-only. */
  imports: string[];
  /** The imports that remain after type stripping. */
  runtimeImports: string[];
}

/** Uses a TypeScript parser, because the lexer that the worker uses sees only type-stripped source. */
export function parseSource(file: string, text: string): Source {
  const { program, module, errors } = parseSync(file, text);
  if (errors.length > 0) throw new SyntaxError(`${file}: ${errors[0]?.message}`);
  const declared = program.body.flatMap((statement) => {
    if (!('source' in statement) || statement.source === null) return [];
    const kind = statement.type === 'ImportDeclaration' ? statement.importKind : statement.exportKind;
    return { target: resolve(file, statement.source.value), isType: kind === 'type' };
  });
  const dynamic = module.dynamicImports
    .map(({ moduleRequest }) => text.slice(moduleRequest.start, moduleRequest.end))
    .filter((argument) => argument.startsWith("'"))
    .map((literal) => ({ target: resolve(file, literal.slice(1, -1)), isType: false }));
  const all = [...declared, ...dynamic];
  return {
    file,
    text,
    imports: all.map(({ target }) => target),
    runtimeImports: all.filter(({ isType }) => !isType).map(({ target }) => target),
  };
}

function resolve(importer: string, specifier: string): string {
  if (specifier.startsWith('.')) return path.join(path.dirname(importer), specifier);
  return specifier.replace(/^@hayate\/(?=local|cli)/, 'deploy/').replace(/^@hayate\//, '');
}

/**
 * Finds cycles among the entries of each directory. An import is an edge between two entries of the files' deepest
 * common ancestor, so two directories that import each other form a cycle even if no two files do.
 */
export function findCycles(sources: readonly Source[]): string[] {
  const edges = Map.groupBy(
    sources.flatMap(({ file, imports }) => imports.map((target) => siblingEdge(file, target))),
    ({ from }) => from,
  );
  const cycles = new Set<string>();
  const visited = new Set<string>();
  const visit = (entry: string, stack: readonly string[]): void => {
    if (stack.includes(entry)) cycles.add([...stack.slice(stack.indexOf(entry)), entry].join(' → '));
    if (visited.has(entry)) return;
    visited.add(entry);
    for (const { to } of edges.get(entry) ?? []) visit(to, [...stack, entry]);
  };
  for (const entry of edges.keys()) visit(entry, []);
  return [...cycles];
}

function siblingEdge(file: string, target: string): { from: string; to: string } {
  const [from, to] = [file.split('/'), target.split('/')];
  const depth = from.findIndex((name, index) => name !== to[index]) + 1;
  return { from: from.slice(0, depth).join('/'), to: to.slice(0, depth).join('/') };
}

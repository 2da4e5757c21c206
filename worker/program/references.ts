import { stripTypeScriptTypes } from 'node:module';
import path from 'node:path';
import { parse } from 'es-module-lexer';
import { override } from '../engine/override.ts';
import type { Reference } from './resolution.ts';

export interface References {
  modules: { reference: Reference; specifier: string }[];
  /** Paths of data files and scripts, resolved against the source file's directory. They may not exist. */
  files: string[];
}

/** A heuristic for data files: any string that ends with one of these extensions, unless it is on a comment line. */
const data = /['"]([\w@.][\w@./-]*\.(?:wasm|proto|py|cc))['"]/g;
const commentLine = /^\s*(?:\/\/|\/?\*[\s*]).*$/gm;

/** Whitespace and comments between two tokens. */
const trivia = String.raw`(?:\s|//.*[\r\n]|/\*(?:[^*]|\*(?!/))*\*/)*`;
const moduleUrlArgument = new RegExp(String.raw`^${trivia},${trivia}import\.meta\.url\b`);
const pathAfterDirname = new RegExp(String.raw`^\.dirname${trivia},${trivia}['"]([^'"\n]+)['"]`);

/** Scans JavaScript or TypeScript source for references. Type-only imports load nothing and are omitted. */
export function referencesIn(file: string, source: string): References {
  if (!/\.[cm]?[jt]s$/.test(file)) return { modules: [], files: [] };
  const code = stripTypes(file, source);
  const [imports = []] = lex(code) ?? [];
  const imported = [...imports.flatMap(constantSpecifier), ...firstArguments(code, /\bimport\.meta\.resolve\b/g)];
  // The pattern includes a leading `...`, because the lexer would take `...require(` for a method call.
  const required = firstArguments(code, /(?:\.\.\.\s*)?\brequire(?:\.resolve)?(?=\s*\()/g);
  const modules = [
    ...imported.map((specifier) => ({ reference: 'import' as const, specifier })),
    ...required.map((specifier) => ({ reference: 'require' as const, specifier })),
  ];
  const names = [
    ...firstArguments(code, /\bnew URL\b/g, moduleUrlArgument),
    ...imports
      .filter(({ type }) => type === 'import-meta')
      .flatMap(({ end }) => pathAfterDirname.exec(code.slice(end))?.[1] ?? []),
    ...[...code.replace(commentLine, '').matchAll(data)].map(([, name]) => name as string),
  ];
  return { modules, files: names.map((name) => path.join(path.dirname(file), name)) };
}

/** Whether a file has ES module syntax. A malformed file counts as a module, so that Node reports its real error. */
export function isEsModule(file: string, source: string): boolean {
  const [, , , hasModuleSyntax = true] = lex(stripTypes(file, source)) ?? [];
  return hasModuleSyntax;
}

type Lexed = ReturnType<typeof parse>;

/** Undefined for malformed code. Node reports the syntax error, with its location, when it loads the file. */
function lex(code: string): Lexed | undefined {
  try {
    return parse(code);
  } catch {
    return undefined;
  }
}

function constantSpecifier(record: Lexed[0][number]): string[] {
  const isSkipped = record.type === 'dynamic' ? record.glob : record.typeOnly;
  return isSkipped || !record.specifier ? [] : [record.specifier];
}

/**
 * Returns the constant first argument of each call to `callee` whose remaining arguments match `rest`. The calls are
 * rewritten to `import(…)` and passed to the import lexer, which skips strings and comments.
 */
function firstArguments(code: string, callee: RegExp, rest = /^/): string[] {
  const offsets = new Set([...code.matchAll(callee)].map(({ index }) => index));
  if (offsets.size === 0) return [];
  const [calls = []] = lex(code.replace(callee, (name) => 'import'.padEnd(name.length))) ?? [];
  return calls
    .filter(({ importStart, end }) => offsets.has(importStart) && rest.test(code.slice(end)))
    .flatMap(constantSpecifier);
}

/** Returns the source unchanged if it is JavaScript, or if Node cannot strip its types. */
function stripTypes(file: string, source: string): string {
  if (!file.endsWith('ts')) return source;
  try {
    return stripTypesQuietly(file, source);
  } catch {
    return source;
  }
}

/** `stripTypeScriptTypes` without Node's ExperimentalWarning, which would be in the CLI's output and workers' logs. */
export function stripTypesQuietly(file: string, source: string): string {
  using _quiet = override(process, { emitWarning() {} });
  return stripTypeScriptTypes(source, { sourceUrl: file });
}

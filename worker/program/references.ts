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

/** Finds references to data files heuristically: any string literal with one of these extensions counts. */
const data = /['"]([\w@.][\w@./-]*\.(?:wasm|proto|py|cc))['"]/g;
const commentLine = /^\s*(?:\/\/|\/?\*[\s*]).*$/gm;

/** Whitespace and comments between two tokens. */
const trivia = String.raw`(?:\s|//.*[\r\n]|/\*(?:[^*]|\*(?!/))*\*/)*`;
const moduleUrlArgument = new RegExp(String.raw`^${trivia},${trivia}import\.meta\.url\b`);
const pathAfterDirname = new RegExp(String.raw`^\.dirname${trivia},${trivia}['"]([^'"\n]+)['"]`);

/** Finds the modules and files that JavaScript or TypeScript source refers to. Type-only imports are omitted. */
export function referencesIn(file: string, source: string): References {
  if (!/\.[cm]?[jt]s$/.test(file)) return { modules: [], files: [] };
  const code = stripTypes(file, source);
  const [imports = []] = lex(code) ?? [];
  const imported = [...imports.flatMap(constantSpecifier), ...firstArguments(code, /\bimport\.meta\.resolve\b/g)];
  // Include a leading `...` in the match, so that `firstArguments` removes the dots. Otherwise the lexer would mistake
  // `...require(` for a method call.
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

/** Returns undefined for malformed code. The error is dropped, because Node reports it when it loads the file. */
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
 * Finds the calls to `callee` and returns their first arguments, if constant. The text after the first argument must
 * match `rest`. The calls are rewritten to `import(…)` so that the import lexer, which skips strings and comments, can
 * find them.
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

/** Calls `stripTypeScriptTypes`, but suppresses Node's ExperimentalWarning to keep it out of CLI output and logs. */
export function stripTypesQuietly(file: string, source: string): string {
  using _quiet = override(process, { emitWarning() {} });
  return stripTypeScriptTypes(source, { sourceUrl: file });
}

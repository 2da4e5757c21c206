import { createHash } from 'node:crypto';
import { readFileSync, realpathSync, statSync } from 'node:fs';
import { isBuiltin } from 'node:module';
import path from 'node:path';
import { moduleFile, type ProgramSource } from './load.ts';
import { provided } from './provided-packages.ts';
import { referencesIn, stripTypesQuietly } from './references.ts';
import { resolveAsNode, typeScriptSource } from './resolution.ts';

export interface ProgramFile {
  /** The path, with symbolic links resolved. */
  file: string;
  text: Buffer;
  /**
   * The file's imports of local files. `target` is the resolved path, or undefined if the imported file is missing. If
   * an import of `./a.js` resolves to the TypeScript file `a.ts`, `specifier` is changed to `./a.ts`.
   */
  imports: { specifier: string; target: string | undefined }[];
  /** Specifiers of imported npm packages that Hayate does not provide. */
  packages: string[];
  /** Existing non-code files that the source file may read at run time. */
  data: string[];
}

const localSpecifier = /^[./#]|^file:/;
const code = /\.[cm]?[jt]sx?$/;

/**
 * Finds a program's files by static analysis. Returns `entry` first, then all modules, JSON files and worker scripts
 * that it references transitively. Packages and run-time data are excluded. Empty if `entry` does not exist.
 */
export function programFiles(entry: string): ProgramFile[] {
  const found = new Map<string, ProgramFile>();
  const waiting = [realPathOf(entry)];
  while (waiting.length > 0) {
    const file = waiting.pop();
    if (file === undefined || found.has(file)) continue;
    const text = readFileSync(file);
    const { modules, files } = referencesIn(file, text.toString('utf8'));
    const imports = modules
      .filter(({ specifier }) => localSpecifier.test(specifier))
      .map(({ reference, specifier }) => {
        const find = (name: string) => fileOf(resolveAsNode(reference, name, file));
        const source = typeScriptSource(specifier);
        const target = find(specifier) ?? find(source);
        return { specifier: target?.endsWith('ts') ? source : specifier, target };
      });
    const packages = modules
      .map(({ specifier }) => specifier)
      .filter((name) => !localSpecifier.test(name) && !isBuiltin(name) && !provided.test(name));
    const read = files.flatMap((name) => realPathOf(name) ?? []);
    found.set(file, { file, text, imports, packages, data: read.filter((name) => !code.test(name)) });
    const next = [...imports.map(({ target }) => target), ...read.filter((name) => code.test(name))];
    waiting.push(...next.filter((name) => name?.includes('/node_modules/') === false));
  }
  return [...found.values()];
}

const fileOf = (target: string | undefined) => (target === undefined ? undefined : realPathOf(target));

/** Resolves symbolic links. Returns undefined unless the target is a regular file, since reading a FIFO would block. */
function realPathOf(file: string): string | undefined {
  try {
    const real = realpathSync(file);
    return statSync(real).isFile() ? real : undefined;
  } catch {
    return undefined;
  }
}

/** A source file of a training program. `file` is relative to the directory of the program's entry module. */
export interface SourceFile {
  file: string;
  sha256: string;
}

/**
 * Hashes a program's entry module and the local files that it imports. Missing files are skipped here, and cause an
 * error when the program is loaded. A built-in program has no files, unless the user gave it an `architecture` module.
 */
export function sourceFiles(source: ProgramSource, workingDirectory: string): SourceFile[] {
  const module = moduleFile(source, workingDirectory);
  if (module === undefined) return [];
  const [entry, ...others] = programFiles(module);
  if (entry === undefined) return [];
  return [entry, ...others]
    .map(({ file, text }) => ({
      file: path.relative(path.dirname(entry.file), file),
      sha256: createHash('sha256').update(text).digest('hex'),
    }))
    .sort((a, b) => (a.file < b.file ? -1 : 1));
}

/** Returns a message for each TypeScript file that Node cannot run. For example, Node does not compile enums. */
export function typeProblems(files: readonly string[]): string[] {
  return files.filter((file) => /\.[cm]?tsx?$/.test(file)).flatMap(typeProblem);
}

function typeProblem(file: string): string[] {
  if (file.endsWith('x')) return [`${file}: Node cannot run .tsx files; rename it to .ts`];
  try {
    stripTypesQuietly(file, readFileSync(file, 'utf8'));
    return [];
  } catch (error) {
    const { message, stack = '', code } = error as NodeJS.ErrnoException;
    const location = stack.startsWith(file) ? stack.slice(0, stack.indexOf('\n')) : file;
    const isUntranslated = code === 'ERR_UNSUPPORTED_TYPESCRIPT_SYNTAX';
    const advice = isUntranslated ? '; write it in plain JavaScript, since Node only strips types' : '';
    return [`${location}: ${message.replace(/ in strip-only mode$/, '')}${advice}`];
  }
}

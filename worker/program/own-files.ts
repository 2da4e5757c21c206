import { readFileSync, realpathSync, statSync } from 'node:fs';
import { isBuiltin } from 'node:module';
import { referencesIn } from './references.ts';
import { resolveAsNode } from './resolution.ts';
import { provided } from './resolve.ts';

/** A file of a training program, with the imports and data files found in its text. */
export interface OwnFile {
  /** Real path. */
  file: string;
  text: Buffer;
  /** Imports of the program's own files; `target` is undefined if the file does not exist. */
  imports: { specifier: string; target: string | undefined }[];
  /** Imported npm packages that do not come with Hayate, as written in the import. */
  packages: string[];
  /** Existing files, other than code, that it may read when it runs. */
  data: string[];
}

/** Matches imports of the program's own files, not of packages. */
const ownSpecifier = /^[./#]|^file:/;
const code = /\.[cm]?[jt]sx?$/;

/**
 * Finds a program's own files by reading its source: the module at `entry` comes first, then the code, JSON files and threads that it
 * imports. Packages and data that is read at run time are not included. Empty if the module does not exist.
 */
export function ownFiles(entry: string): OwnFile[] {
  const found = new Map<string, OwnFile>();
  const waiting = [realPathOf(entry)];
  while (waiting.length > 0) {
    const file = waiting.pop();
    if (file === undefined || found.has(file)) continue;
    const text = readFileSync(file);
    const { modules, files } = referencesIn(file, text.toString('utf8'));
    const imports = modules
      .filter(({ specifier }) => ownSpecifier.test(specifier))
      .map(({ reference, specifier }) => ({ specifier, target: fileOf(resolveAsNode(reference, specifier, file)) }));
    const packages = modules
      .map(({ specifier }) => specifier)
      .filter((name) => !ownSpecifier.test(name) && !isBuiltin(name) && !provided.test(name));
    const read = files.flatMap((name) => realPathOf(name) ?? []);
    found.set(file, { file, text, imports, packages, data: read.filter((name) => !code.test(name)) });
    const next = [...imports.map(({ target }) => target), ...read.filter((name) => code.test(name))];
    waiting.push(...next.filter((name) => name?.includes('/node_modules/') === false));
  }
  return [...found.values()];
}

const fileOf = (target: string | undefined) => (target === undefined ? undefined : realPathOf(target));

/** Undefined for anything but a plain file: reading a pipe, for example, would wait for a writer. */
function realPathOf(file: string): string | undefined {
  try {
    const real = realpathSync(file);
    return statSync(real).isFile() ? real : undefined;
  } catch {
    return undefined;
  }
}

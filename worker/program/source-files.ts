import { createHash } from 'node:crypto';
import path from 'node:path';
import type { ProgramSource } from './load.ts';
import { programFiles } from './program-files.ts';

/**
 * Digests of a program's module and the local files that it imports. Missing files are omitted, because loading the
 * program reports them. Empty for a built-in program.
 */
export function sourceFiles({ module }: ProgramSource, workingDirectory: string): SourceFile[] {
  if (module === undefined) return [];
  const [entry, ...others] = programFiles(path.resolve(workingDirectory, module));
  if (entry === undefined) return [];
  return [entry, ...others]
    .map(({ file, text }) => ({
      file: path.relative(path.dirname(entry.file), file),
      sha256: createHash('sha256').update(text).digest('hex'),
    }))
    .sort((a, b) => (a.file < b.file ? -1 : 1));
}

/** A source file of a training program, by its path relative to the program's module. */
export interface SourceFile {
  file: string;
  sha256: string;
}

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

/** Human-readable differences between two versions of a program. Empty if they are identical. */
export function changesBetween(before: readonly SourceFile[], now: readonly SourceFile[]): string[] {
  const old = new Map(before.map(({ file, sha256 }) => [file, sha256]));
  const present = new Set(now.map(({ file }) => file));
  return [
    ...now.flatMap(({ file, sha256 }) => {
      if (!old.has(file)) return [`${file} is new`];
      return old.get(file) === sha256 ? [] : [`${file} has changed`];
    }),
    ...before.flatMap(({ file }) => (present.has(file) ? [] : [`${file} is gone`])),
  ];
}

/** A source file of a training program, by its path relative to the program's module. */
export interface SourceFile {
  file: string;
  sha256: string;
}

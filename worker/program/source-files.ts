import { createHash } from 'node:crypto';
import path from 'node:path';
import type { ProgramSource } from './load.ts';
import { ownFiles } from './own-files.ts';

/**
 * Digests of a training program's own files: the module and the files that it imports. Missing files are left out, since loading
 * the program reports them. Empty for a program that comes with Hayate.
 */
export function sourceFiles({ module }: ProgramSource, workingDirectory: string): SourceFile[] {
  if (module === undefined) return [];
  const [entry, ...others] = ownFiles(path.resolve(workingDirectory, module));
  if (entry === undefined) return [];
  return [entry, ...others]
    .map(({ file, text }) => ({
      file: path.relative(path.dirname(entry.file), file),
      sha256: createHash('sha256').update(text).digest('hex'),
    }))
    .sort((a, b) => (a.file < b.file ? -1 : 1));
}

/** What differs between two versions of a program, in words; empty when they are the same. */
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

import { relative } from 'node:path';
import { isS3Url } from '@hayate/crds/checkpoint.ts';
import { formatSeconds } from '@hayate/worker/format.ts';

/** Formats a duration rounded to seconds, at least 1 s: `22 s`, `3 min 20 s`. */
export function formatRoundedSeconds(seconds: number): string {
  const rounded = Math.max(1, Math.round(seconds));
  return rounded < 60 ? `${rounded} s` : formatSeconds(rounded);
}

/** `1 worker`, `4 workers`. */
export function count(n: number, word: string): string {
  return `${n} ${word}${n === 1 ? '' : 's'}`;
}

/** Formats a path for display: relative if it is under `cwd`, otherwise absolute. */
export function displayPath(path: string, cwd: string): string {
  if (isS3Url(path)) return path;
  const short = relative(cwd, path) || '.';
  return short.startsWith('..') ? path : short;
}

/** Formats the log tail that follows the report of a failed job. A worker that logged its error has said it all. */
export function logTail(source: string, lines: readonly string[]): string[] {
  if (lines.length === 0) return [];
  if (lines.some((line) => line.startsWith('{"level":50,'))) return [`  see the log of ${source}`];
  return ['', `The last ${count(lines.length, 'line')} of ${source}:`, ...lines.map((line) => `  ${line}`)];
}

/** Formats a table. The last column is left-aligned; the others are right-aligned. */
export function table(rows: readonly (readonly string[])[]): string[] {
  const widths = (rows[0] ?? []).map((_, column) => Math.max(...rows.map((row) => row[column]?.length ?? 0)));
  return rows.map((row) => {
    const cells = row.map((cell, column) => (column < row.length - 1 ? cell.padStart(widths[column] ?? 0) : cell));
    return `  ${cells.join('  ')}`.trimEnd();
  });
}

/** A Kubernetes quantity, rounded up to a multiple of 256 MiB. */
export function memoryRequest(bytes: number): string {
  const mebibytes = 256 * Math.ceil(bytes / 2 ** 28);
  return mebibytes % 1024 === 0 ? `${mebibytes / 1024}Gi` : `${mebibytes}Mi`;
}

export function shellQuote(word: string): string {
  return /^[\w./:=,@+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

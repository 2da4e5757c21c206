import { relative } from 'node:path';
import { formatSeconds } from '@hayate/worker/format.ts';

/** A rough span of time, at least a second: `22 s`, `3 min 20 s`. */
export function formatWholeSeconds(seconds: number): string {
  const whole = Math.max(1, Math.round(seconds));
  return whole < 60 ? `${whole} s` : formatSeconds(whole);
}

/** `1 worker`, `4 workers`. */
export function count(n: number, word: string): string {
  return `${n} ${word}${n === 1 ? '' : 's'}`;
}

/** A path as short as it can be typed in `cwd`: relative below it, absolute elsewhere. */
export function shownPath(path: string, cwd: string): string {
  const short = relative(cwd, path) || '.';
  return short.startsWith('..') ? path : short;
}

/** The end of a worker's log, below the report of a job that has failed. */
export function logTail(source: string, lines: readonly string[]): string[] {
  if (lines.length === 0) return [];
  return ['', `The last ${count(lines.length, 'line')} of ${source}:`, ...lines.map((line) => `  ${line}`)];
}

/** Text stands in the last column; numbers end below one another. */
export function table(rows: readonly (readonly string[])[]): string[] {
  const widths = (rows[0] ?? []).map((_, column) => Math.max(...rows.map((row) => row[column]?.length ?? 0)));
  return rows.map((row) => {
    const cells = row.map((cell, column) => (column < row.length - 1 ? cell.padStart(widths[column] ?? 0) : cell));
    return `  ${cells.join('  ')}`.trimEnd();
  });
}

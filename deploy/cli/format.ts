import { relative } from 'node:path';
import { isS3Url } from '@hayate/crds/checkpoint.ts';
import { parseOptional } from '@hayate/crds/optional-input.ts';
import { quotationsIn } from '@hayate/crds/quotation.ts';
import { formatCount, formatSeconds } from '@hayate/worker/format.ts';

/** The most ranks that `hayate plan --world-size` takes. */
export const maxWorldSize = 1024;

/** Formats a duration rounded to seconds, at least 1 s: `22 s`, `3 min 20 s`. */
export function formatRoundedSeconds(seconds: number): string {
  const rounded = Math.max(1, Math.round(seconds));
  return rounded < 60 ? `${rounded} s` : formatSeconds(rounded);
}

/** Formats a path for display: relative if it is under `cwd`, otherwise absolute. */
export function displayPath(path: string, cwd: string): string {
  if (isS3Url(path)) return path;
  const short = relative(cwd, path) || '.';
  return short.startsWith('..') ? path : short;
}

/**
 * Formats the last log lines of a failed worker. If the worker logged an error, the job's report already shows that
 * error. In that case, this function shows only what the training program printed. For worker 0, it omits that output
 * too, because the user has already seen worker 0's output live.
 */
export function logTail(pod: string, lines: readonly string[], path?: string): string[] {
  if (lines.length === 0) return [];
  const source = path === undefined ? pod : `${pod} (${path})`;
  const block = (what: string, shown: readonly string[]) => [
    '',
    `The last ${what} of ${source}:`,
    ...shown.map((line) => `  ${line}`),
  ];
  const failure = lines.findLast((line) => line.startsWith('{"level":50,'));
  if (failure === undefined) return block(formatCount(lines.length, 'line'), lines);
  // The job's status has the failure's message, but not what that message quotes from the data.
  const { msg: message = '' } = (parseOptional(failure) ?? {}) as { msg?: string };
  const quoted = quotationsIn(message).map((each) => `  from the data: ${each.slice(1, -1)}`);
  const output = /-w0-a\d+$/.test(pod) ? [] : lines.filter((line) => !line.startsWith('{"level":'));
  return [...quoted, ...(output.length === 0 ? [`  see the log of ${source}`] : block('output', output))];
}

/** Formats a table. The last column is left-aligned; the others are right-aligned. */
export function table(rows: readonly (readonly string[])[]): string[] {
  const widths = (rows[0] ?? []).map((_, column) => Math.max(...rows.map((row) => row[column]?.length ?? 0)));
  return rows.map((row) => {
    const cells = row.map((cell, column) => (column < row.length - 1 ? cell.padStart(widths[column] ?? 0) : cell));
    return `  ${cells.join('  ')}`.trimEnd();
  });
}

/** Formats bytes as a Kubernetes quantity. Rounds up to a multiple of 256 MiB, or of 1 GiB for sizes above 8 GiB. */
export function memoryRequest(bytes: number): string {
  const stepMebibytes = bytes > 8 * 2 ** 30 ? 1024 : 256;
  const mebibytes = stepMebibytes * Math.ceil(bytes / 2 ** 20 / stepMebibytes);
  return mebibytes % 1024 === 0 ? `${mebibytes / 1024}Gi` : `${mebibytes}Mi`;
}

/** The option of `hayate plan` that compares a job's number of ranks with its neighbors. */
export function worldSizeFlag(ranks: number): string {
  const sizes = [0.25, 0.5, 1, 2, 4, 8].map((factor) => factor * ranks);
  const valid = sizes.filter((size) => Number.isInteger(size) && size <= maxWorldSize);
  return `--world-size ${valid.slice(0, 4).join(',')}`;
}

export function shellQuote(word: string): string {
  return /^[\w./:=,@+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

export function sentencesOf(text: string | undefined): string[] {
  return text?.split(/(?<=\.) /) ?? [];
}

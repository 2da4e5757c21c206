import { closeSync, createReadStream, existsSync, openSync, readSync, statSync } from 'node:fs';
import { StringDecoder } from 'node:string_decoder';
import { setTimeout as sleep } from 'node:timers/promises';
import type { LogOptions } from '../../api/logs.ts';
import { logText } from './logs.ts';

export type LogQuery = Omit<LogOptions, 'limitBytes' | 'signal'>;

const pollMs = 150;

/**
 * Yields the lines of a log, each with its line feed. A missing log counts as empty. With `follow`, it waits for new
 * lines until `signal` aborts, or until `isOver` returns true and all lines are read.
 */
export async function* readLog(
  path: string,
  query: LogQuery,
  isOver: () => boolean,
  signal: AbortSignal,
): AsyncGenerator<string> {
  const wanted = (line: string) => query.sinceMs === undefined || Date.parse(line.slice(0, 24)) >= query.sinceMs;
  const shown = (line: string) => `${query.timestamps ? line.replace(/ std(?:out|err) [FP] /, ' ') : logText(line)}\n`;
  let tail: string[] | undefined = query.tailLines === undefined ? undefined : [];
  const reader = new LogReader(path);
  for (;;) {
    // Call `isOver` before reading, so that the final read cannot miss lines.
    const over = !query.follow || isOver();
    for await (const line of reader.added()) {
      if (!wanted(line)) continue;
      if (tail === undefined) yield shown(line);
      else tail.push(line);
      if (tail !== undefined && tail.length > (query.tailLines ?? 0)) tail.shift();
    }
    if (tail !== undefined) for (const line of tail) yield shown(line);
    tail = undefined;
    if (over || signal.aborted) return;
    await sleep(pollMs, undefined, { signal }).catch(() => {});
  }
}

/** Reads a growing log, and remembers its position. */
class LogReader {
  readonly #path: string;
  readonly #decoder = new StringDecoder('utf8');
  #rest = '';
  #position = 0;

  constructor(path: string) {
    this.#path = path;
  }

  /** Yields the complete lines appended since the last call. */
  async *added(): AsyncGenerator<string> {
    if (!existsSync(this.#path)) return;
    for await (const chunk of createReadStream(this.#path, { start: this.#position }) as AsyncIterable<Buffer>) {
      this.#position += chunk.length;
      const lines = (this.#rest + this.#decoder.write(chunk)).split('\n');
      this.#rest = lines.pop() ?? '';
      yield* lines;
    }
  }
}

/** Returns the last `count` lines without timestamps, each cut to `characters`. Reads only the tail of the file. */
export function lastLines(path: string, count: number, characters: number): string[] {
  const lines = endOf(path)
    .split('\n')
    .filter((line) => line !== '');
  return lines.slice(-count).map((line) => {
    const text = logText(line);
    return text.length > characters ? `${text.slice(0, characters)} … (${text.length} characters)` : text;
  });
}

const endBytes = 2 ** 20;

function endOf(path: string): string {
  const size = statSync(path, { throwIfNoEntry: false })?.size ?? 0;
  const from = Math.max(0, size - endBytes);
  const buffer = Buffer.alloc(size - from);
  if (size === 0) return '';
  const file = openSync(path, 'r');
  try {
    const text = buffer.toString('utf8', 0, readSync(file, buffer, 0, buffer.length, from));
    return from === 0 ? text : text.slice(text.indexOf('\n') + 1);
  } finally {
    closeSync(file);
  }
}

import { closeSync, openSync, readSync, statSync } from 'node:fs';
import { type FileHandle, open } from 'node:fs/promises';
import { StringDecoder } from 'node:string_decoder';
import { setTimeout as sleep } from 'node:timers/promises';
import type { LogOptions } from '../../api/logs.ts';
import { logFiles, logText } from './logs.ts';

export type LogQuery = Omit<LogOptions, 'limitBytes' | 'signal'>;

const pollMs = 150;
const chunkBytes = 65_536;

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
  try {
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
  } finally {
    await reader.close();
  }
}

interface OpenFile {
  handle: FileHandle;
  inode: number;
}

/** Reads a log from its oldest file, keeping its position across rotations. */
class LogReader {
  readonly #path: string;
  readonly #decoder = new StringDecoder('utf8');
  #rest = '';
  #position = 0;
  /** The current log file. It stays open, so that it can be read to its end even after the writer has deleted it. */
  #file: OpenFile | undefined;

  constructor(path: string) {
    this.#path = path;
  }

  /** Yields the complete lines appended since the last call. */
  async *added(): AsyncGenerator<string> {
    for (;;) {
      if (this.#file !== undefined) yield* this.#toEnd(this.#file.handle);
      const next = await this.#next();
      if (next === undefined) return;
      // Finish the old file, because lines may have been appended between the read above and the rotation.
      if (this.#file !== undefined) yield* this.#toEnd(this.#file.handle);
      await this.close();
      this.#file = next;
      this.#position = 0;
    }
  }

  async close(): Promise<void> {
    await this.#file?.handle.close();
    this.#file = undefined;
  }

  async *#toEnd(handle: FileHandle): AsyncGenerator<string> {
    const buffer = Buffer.alloc(chunkBytes);
    for (;;) {
      const { bytesRead } = await handle.read(buffer, 0, chunkBytes, this.#position);
      if (bytesRead === 0) return;
      this.#position += bytesRead;
      const lines = (this.#rest + this.#decoder.write(buffer.subarray(0, bytesRead))).split('\n');
      this.#rest = lines.pop() ?? '';
      yield* lines;
    }
  }

  /**
   * Opens the next newer log file, if there is one. If no file has been opened yet, or if the current file was deleted,
   * opens the oldest file.
   */
  async #next(): Promise<OpenFile | undefined> {
    for (;;) {
      const inodes = this.#inodes();
      const mine = inodes.indexOf(this.#file?.inode);
      const at = mine < 0 ? inodes.findLastIndex((inode) => inode !== undefined) : mine - 1;
      const file = logFiles(this.#path)[at];
      if (file === undefined || inodes[at] === undefined) return undefined;
      const handle = await open(file).catch(() => undefined);
      const { ino } = (await handle?.stat()) ?? {};
      if (handle !== undefined && ino === inodes[at]) return { handle, inode: ino };
      // The log was rotated meanwhile, so retry.
      await handle?.close();
    }
  }

  /** Inodes of all files of the log, newest first; undefined for a file that does not exist. */
  #inodes(): (number | undefined)[] {
    return logFiles(this.#path).map((file) => statSync(file, { throwIfNoEntry: false })?.ino);
  }
}

/** Returns the last `count` lines without timestamps, each cut to `characters`. Reads only the tail of each file. */
export function lastLines(path: string, count: number, characters: number): string[] {
  let lines: string[] = [];
  for (const file of logFiles(path)) {
    lines = [
      ...endOf(file)
        .split('\n')
        .filter((line) => line !== ''),
      ...lines,
    ].slice(-count);
    if (lines.length === count) break;
  }
  return lines.map((line) => {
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

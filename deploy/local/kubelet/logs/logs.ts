import { type FileHandle, open } from 'node:fs/promises';
import { StringDecoder } from 'node:string_decoder';

type Stream = 'stdout' | 'stderr';

const maxLineLength = 65_536;
/** Reading the container's output pauses while more than this many characters wait to be written. */
const maxWaiting = 65_536;

/**
 * Writes a pod's log in the CRI format: `<RFC 3339 time> <stdout|stderr> <F|P> <text>`. P marks a partial line. A line
 * is partial if it exceeds 64 KiB or has no newline at exit. The file is never rotated, so it keeps the whole run.
 */
export class LogWriter {
  readonly #path: string;
  readonly #now: () => number;
  readonly #onProblem: (message: string) => void;
  readonly #pending: Record<Stream, string> = { stdout: '', stderr: '' };
  /** Each stream has a stateful decoder, because a UTF-8 character may be split across two chunks. */
  readonly #decoders = { stdout: new StringDecoder('utf8'), stderr: new StringDecoder('utf8') };
  #waiting = '';
  #writing: Promise<void> | undefined;
  #file: FileHandle | undefined;
  #failed = false;

  /** `onProblem` is called if the log can no longer be written. The pod keeps running, and its output is dropped. */
  constructor(path: string, now: () => number, onProblem: (message: string) => void) {
    this.#path = path;
    this.#now = now;
    this.#onProblem = onProblem;
  }

  /** Appends output. Returns false if the caller should wait for {@link drained}. */
  write(stream: Stream, chunk: Buffer): boolean {
    if (this.#failed) return true;
    const lines = (this.#pending[stream] + this.#decoders[stream].write(chunk)).split('\n');
    const rest = lines.pop() ?? '';
    for (const line of lines) this.#line(stream, 'F', this.#cut(stream, line));
    this.#pending[stream] = this.#cut(stream, rest);
    return this.#waiting.length < maxWaiting;
  }

  async drained(): Promise<void> {
    await this.#writing;
  }

  async close(): Promise<void> {
    for (const stream of ['stdout', 'stderr'] as const) {
      if (this.#pending[stream] !== '') this.#line(stream, 'P', this.#pending[stream]);
      this.#pending[stream] = '';
    }
    await this.#writing;
    await this.#file?.close().catch(() => {});
    this.#file = undefined;
  }

  /** Writes an overlong line as partial lines and returns the remainder. */
  #cut(stream: Stream, line: string): string {
    let from = 0;
    for (; line.length - from > maxLineLength; from += maxLineLength) {
      this.#line(stream, 'P', line.slice(from, from + maxLineLength));
    }
    return line.slice(from);
  }

  #line(stream: Stream, tag: 'F' | 'P', text: string): void {
    if (this.#failed) return;
    this.#waiting += `${new Date(this.#now()).toISOString()} ${stream} ${tag} ${text}\n`;
    this.#writing ??= this.#writeAll().finally(() => {
      this.#writing = undefined;
    });
  }

  async #writeAll(): Promise<void> {
    try {
      while (this.#waiting !== '') {
        this.#file ??= await open(this.#path, 'a', 0o600);
        const text = this.#waiting;
        this.#waiting = '';
        await this.#file.appendFile(text);
      }
    } catch (error) {
      this.#failed = true;
      this.#waiting = '';
      this.#onProblem(diskProblem(this.#path, error as NodeJS.ErrnoException));
    }
  }
}

export function logText(line: string): string {
  return line.replace(/^\S+ std(?:out|err) [FP] /, '');
}

export function diskProblem(path: string, error: NodeJS.ErrnoException): string {
  switch (error.code) {
    case 'ENOSPC':
    case 'EDQUOT':
      return `the disk is full: ${path} could not be written; free some space and start again`;
    case 'EACCES':
    case 'EPERM':
    case 'EROFS':
      return `${path} may not be written; choose a writable directory`;
    case 'ENOTDIR':
    case 'EEXIST':
      return `${path} could not be created: a part of this path is a file; choose another directory`;
    case undefined:
    default:
      return `${path} could not be written: ${error.message}`;
  }
}

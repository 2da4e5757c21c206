import { writeSync } from 'node:fs';
import { Redactor } from '@hayate/crds/redact.ts';

const retryMs = 10;

/**
 * Makes this thread write its stdout and stderr directly to the process's. Node passes a thread's output to its parent,
 * and keeps further lines until that has taken the first. A program that then blocks or fails would lose exactly the
 * lines that were meant to explain why.
 */
export function writeOutputDirectly(env: NodeJS.ProcessEnv): void {
  const redactor = new Redactor(env);
  for (const [fd, stream] of [[1, process.stdout] as const, [2, process.stderr] as const]) {
    stream._writev = (chunks, done) => {
      for (const { chunk, encoding } of chunks)
        writeAll(fd, Buffer.from(redactor.text(Buffer.from(chunk, encoding).toString())));
      done();
    };
  }
}

/** The main thread makes a pipe non-blocking. If nothing reads it any more, the output is dropped, as by `console`. */
export function writeAll(fd: number, bytes: Buffer): void {
  for (let written = 0; written < bytes.length; ) {
    try {
      written += writeSync(fd, bytes, written);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'EAGAIN') return;
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, retryMs);
    }
  }
}

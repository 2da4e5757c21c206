import { writeSync } from 'node:fs';
import { Redactor } from '@hayate/crds/redact.ts';

const retryMs = 10;

/**
 * Makes this thread write its stdout and stderr directly to the process's file descriptors. By default, Node passes a
 * thread's output to the parent thread, and buffers later lines until the parent has taken the first line. If the
 * program then blocked or failed, the buffered lines that explain the problem would be lost.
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

/**
 * Writes all bytes synchronously. Node makes pipes non-blocking, so a write to a full pipe fails with EAGAIN and must
 * be retried. If the pipe's reader is gone, the output is dropped, as `console` does.
 */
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

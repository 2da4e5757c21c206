import assert from 'node:assert/strict';
import { type ChildProcess, execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { readdirSync, readFileSync } from 'node:fs';

/** Ids of other processes whose command line or environment contains `text`. */
export function processesMentioning(text: string): number[] {
  return processTable()
    .filter((row) => row.includes(text))
    .map((row) => Number.parseInt(row, 10))
    .filter((pid) => pid !== process.pid);
}

/** Rows of process id, command line and environment. macOS has no /proc, and minimal Linux images have no ps. */
function processTable(): string[] {
  if (process.platform === 'darwin') {
    return execFileSync('ps', ['-AEww', '-o', 'pid,command'], { encoding: 'utf8', maxBuffer: 2 ** 28 }).split('\n');
  }
  return readdirSync('/proc')
    .filter((name) => /^\d+$/.test(name))
    .flatMap((pid) => {
      try {
        return [pid, ...['cmdline', 'environ'].map((file) => readFileSync(`/proc/${pid}/${file}`, 'utf8'))].join(' ');
      } catch {
        return []; // The process has ended or belongs to another user.
      }
    });
}

/** Waits until a child has printed `text`. Fails if it has exited. */
export async function outputHas(out: () => string, child: ChildProcess, text: string): Promise<void> {
  while (!out().includes(text)) {
    assert.equal(child.exitCode, null, out());
    await once(child.stdout!, 'data');
  }
}

import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { listOptional, readOptional } from '@hayate/crds/optional-input.ts';
import { signalGroup } from './process.ts';

/**
 * A watchdog that waits for EOF on stdin, which means that the kubelet has exited. It then kills every process group
 * that has a file in the directory `$1`. The watchdog is a shell script, because a shell needs little memory.
 */
const script = `
while read -r line; do :; done
for file in "$1"/*; do
  [ -e "$file" ] || continue
  kill -s KILL -- "-\${file##*/}" 2>/dev/null
  rm -f "$file"
done`;

/** Kills the pods' process groups if the kubelet itself is killed. Each group has a file `<directory>/<pid>`. */
export class ProcessGuard {
  readonly #directory: string;
  readonly #shell: ChildProcess;

  constructor(directory: string) {
    this.#directory = directory;
    mkdirSync(directory, { recursive: true });
    this.#shell = spawn('/bin/sh', ['-c', script, 'hayate-guard', directory], {
      stdio: ['pipe', 'ignore', 'ignore'],
      detached: true,
      env: {},
    });
    this.#shell.on('error', () => {});
    this.#shell.stdin?.on('error', () => {});
    this.#shell.unref();
  }

  add(pid: number, podName: string): void {
    writeFileSync(join(this.#directory, String(pid)), `${podName}\n`);
  }

  remove(pid: number): void {
    rmSync(join(this.#directory, String(pid)), { force: true });
  }

  async close(): Promise<void> {
    if (this.#shell.exitCode !== null || this.#shell.pid === undefined) return;
    const exited = once(this.#shell, 'exit');
    this.#shell.stdin?.end();
    await exited;
  }
}

/**
 * Kills processes left over from an earlier kubelet in the same directory. PIDs may have been reused, so only processes
 * with `hostsFile` in their environment are killed.
 * @returns the number of killed processes
 */
export function killOrphans(directory: string, hostsFile: string): number {
  let ended = 0;
  for (const name of listOptional(directory)) {
    if (/^\d+$/.test(name) && environmentOf(name).includes(`HAYATE_HOSTS_FILE=${hostsFile}`)) {
      signalGroup(Number(name), 'SIGKILL');
      ended++;
    }
    rmSync(join(directory, name), { force: true });
  }
  return ended;
}

const environmentOf = (pid: string) => readOptional(`/proc/${pid}/environ`).split('\0');

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';

const marker = 'HAYATE_TEST_NAMESPACES';
const mocha = fileURLToPath(import.meta.resolve('mocha/bin/mocha.js'));

/**
 * Wraps a test so that it runs in a child process with its own network, mount and PID namespaces. It can then break the
 * network and mount file systems, and no process outlives it. The suite's hooks run in both processes.
 */
export function inNamespaces(body: () => Promise<void>): Mocha.AsyncFunc {
  return async function () {
    if (process.env[marker] !== undefined) {
      configure('ip link set lo up');
      return await body();
    }
    const flags = ['--map-root-user', '--net', '--pid', '--mount-proc', '--kill-child'];
    const test = [this.test!.file!, '--fgrep', this.test!.fullTitle(), '--fail-zero', '--exit', '--reporter=dot'];
    // The shell is PID 1, and reaps orphans.
    const command = ['sh', '-c', '"$@"; exit', 'sh', process.execPath, mocha, ...test];
    const child = spawn('unshare', [...flags, ...command], {
      env: { ...process.env, [marker]: '1' },
      stdio: ['ignore', 'pipe', 'inherit'],
      timeout: this.timeout(),
      killSignal: 'SIGKILL',
    });
    const [output] = await Promise.all([child.stdout.toArray(), once(child, 'close')]);
    assert.equal(child.exitCode, 0, output.join(''));
  };
}

/** Runs shell commands that must never affect the host. */
export function configure(...commands: string[]): void {
  assert.ok(process.env[marker], 'wrap the test in inNamespaces');
  execFileSync('sh', ['-ec', commands.join('\n')]);
}

export async function dropPackets(durationMs: number): Promise<void> {
  configure('tc qdisc add dev lo root pfifo limit 0');
  await sleep(durationMs);
  configure('tc qdisc del dev lo root');
}

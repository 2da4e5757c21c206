import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, symlinkSync } from 'node:fs';
import path from 'node:path';
import { text } from 'node:stream/consumers';
import { cacheRoot } from '../../worker/install/cache.ts';

export const hayateCommand = [process.execPath, path.resolve(import.meta.dirname, '../../deploy/cli/hayate.js')];

/**
 * Limits a peer to one thread. Idle threads that spin would double its CPU time, and `torch.set_num_threads` does not
 * reach every BLAS.
 */
export const oneThread = { OMP_NUM_THREADS: '1', MKL_NUM_THREADS: '1', OPENBLAS_NUM_THREADS: '1' };

/** The variables for empty caches in `directory`. XLA counts as installed, like PyTorch. */
export function emptyCaches(directory: string): NodeJS.ProcessEnv {
  const env = {
    XDG_CACHE_HOME: directory,
    HF_HOME: path.join(directory, 'huggingface'),
    NODE_COMPILE_CACHE: undefined,
  };
  mkdirSync(path.dirname(cacheRoot(env)), { recursive: true });
  symlinkSync(cacheRoot(process.env), cacheRoot(env));
  return env;
}

/** The lines that a command prints, and the user and system time of all its processes. */
export async function timed(command: readonly string[], cwd: string, env: NodeJS.ProcessEnv) {
  const child = spawn('bash', ['-c', '"$@" && times', 'bash', ...command], { cwd, env: { ...process.env, ...env } });
  const [output, errors, [code]] = await Promise.all([text(child.stdout), text(child.stderr), once(child, 'exit')]);
  assert.equal(code, 0, `${command.join(' ')} failed:\n${output}${errors}`);
  // `times` prints the shell's own time, and then that of its children.
  const lines = output.trim().split('\n');
  const [, ofChildren = ''] = lines.splice(-2);
  const times = Array.from(
    ofChildren.matchAll(/(\d+)m([\d.,]+)s/g),
    ([, minutes, seconds]) => 60 * Number(minutes) + Number(seconds!.replace(',', '.')),
  );
  return { lines, cpuSeconds: times.reduce((sum, seconds) => sum + seconds) };
}

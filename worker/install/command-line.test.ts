import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import {
  copyFileSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  rmSync,
  truncateSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { execPath } from 'node:process';
import { xlaPaths } from './xla/paths.ts';

const main = path.join(import.meta.dirname, 'main.ts');

describe('the engine installer @native', function () {
  this.timeout(20_000);
  let root: string;
  beforeEach(() => {
    root = mkdtempSync(path.join(tmpdir(), 'hayate-native-'));
    mkdirSync(path.join(root, 'bin'));
  });
  afterEach(() => rmSync(root, { recursive: true }));

  /** Runs a command with an empty cache and only the `bin` directory in PATH. */
  const run = (command: string, env: Record<string, string> = {}) =>
    new Promise<{ code: number; out: string; err: string }>((resolve) => {
      const all = { PATH: path.join(root, 'bin'), XDG_CACHE_HOME: path.join(root, 'cache'), ...env };
      execFile(execPath, [main, command], { env: all }, (error, out, err) =>
        resolve({ code: Number(error?.code ?? 0), out, err }),
      );
    });

  for (const device of ['cpu', 'gpu']) {
    it(`lists all missing prerequisites for ${device}, exits with 1 and leaves no files`, async () => {
      const { code, out, err } = await run(device);
      assert.deepEqual([code, out], [1, '']);
      const lines = err.trim().split('\n');
      assert.equal(lines.length, 2, err);
      assert.match(err, /^python3 is missing; install it/m);
      assert.match(err, /^g\+\+ is missing; install a C\+\+20 compiler/m);
      assert.deepEqual(existsSync(path.join(root, 'cache')) ? readdirSync(path.join(root, 'cache')) : [], []);
    });
  }

  it('names the directory to remove if the plugin is truncated or missing', async () => {
    const [installed, damaged] = [xlaPaths(process.env, 'cpu'), xlaPaths({ XDG_CACHE_HOME: `${root}/cache` }, 'cpu')];
    mkdirSync(path.dirname(damaged.plugin), { recursive: true });
    for (const file of ['addon', 'plugin'] as const) copyFileSync(installed[file], damaged[file]);
    for (const damage of [() => truncateSync(damaged.plugin, 2 ** 20), () => rmSync(damaged.plugin)]) {
      damage();
      const { code, err } = await run('cpu');
      assert.equal(code, 1, err);
      assert.match(err, /; remove \S+\/xla-cpu-\w+ and run npx hayate install cpu\n$/);
    }
  });

  it('explains a cache that cannot be written', async () => {
    for (const tool of ['python3', 'g++']) writeFileSync(path.join(root, 'bin', tool), '#!/bin/sh\n', { mode: 0o755 });
    // Permissions do not stop root, but a file in place of the directory does.
    writeFileSync(path.join(root, 'cache'), '');
    const { code, err } = await run('cpu');
    assert.equal(code, 1);
    assert.match(err, /^cannot install into .*ENOTDIR.*; set XDG_CACHE_HOME to a writable directory\n$/);
  });

  it('doctor reports every reason why the GPU is unusable', async () => {
    const card = 'echo "GPU-$i, NVIDIA A100, 515.105.01, 40960, 8.0"';
    const smi = `#!/bin/sh\nfor i in 0 1; do ${card}; done\n`;
    writeFileSync(path.join(root, 'bin', 'nvidia-smi'), smi, { mode: 0o755 });
    const { code, out } = await run('doctor', { HAYATE_GPU_MEMORY_LIMIT_MIB: '50000' });
    assert.equal(code, 1);
    const [use = ''] = out.split('\n').filter((line) => line.startsWith('GPU use'));
    for (const reason of [
      /not used: 2 GPUs are visible, but exactly one is required; set CUDA_VISIBLE_DEVICES=0/,
      /HAYATE_GPU_MEMORY_LIMIT_MIB is 50000 and the NVIDIA A100 has 40960 MiB/,
      /driver 515\.105\.01 is too old/,
      /CUDA libraries are missing: libcu/,
      /the engine does not load/,
    ]) {
      assert.match(use, reason);
    }
    assert.match(out, /^missing +python3 is missing/m);
  });
});

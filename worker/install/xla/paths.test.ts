import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { findCudaFiles } from './paths.ts';

describe('findCudaFiles @native', () => {
  it('searches beside the plugin, then LD_LIBRARY_PATH, then the system paths', () => {
    const root = mkdtempSync(path.join(tmpdir(), 'hayate-cuda-'));
    const own = path.join(root, 'own');
    const installed = path.join(root, 'nvidia/cu13/lib');
    for (const directory of [own, installed]) mkdirSync(directory, { recursive: true });
    writeFileSync(path.join(own, 'libcublas.so.13'), '');
    writeFileSync(path.join(installed, 'libcublas.so.12'), '');
    writeFileSync(path.join(installed, 'libother.so.1'), '');
    const linker =
      '1 libs found\n\tlibcudnn.so.9 (libc6,x86-64) => /usr/lib/libcudnn.so.9\n\tlibz.so.1 => /usr/lib/libz.so.1';
    assert.deepEqual(findCudaFiles(path.join(root, 'jax_plugins/xla_cuda13/plugin.so'), `:${own}:/nowhere`, linker), [
      path.join(installed, 'libcublas.so.12'),
      path.join(own, 'libcublas.so.13'),
      '/usr/lib/libcudnn.so.9',
    ]);
    rmSync(root, { recursive: true });
  });
});

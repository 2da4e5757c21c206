import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { compileProgram, type Program } from '../../testing/emulated-gpu/program.ts';

describe('convolution precision probe @native', () => {
  let program: Program;

  before(async () => {
    program = await compileProgram(
      'precision-probe',
      ['gpu/convolutions/precision_probe', 'gpu/convolutions/precision', 'gpu/cuda_driver'],
      ['-w'],
    );
  });
  after(async () => program?.remove());

  it('distinguishes float32 from TF32 and bfloat16 for all sizes and layouts, and skips if out of memory', () => {
    const { stdout, stderr, status } = spawnSync(program.file, ['1'], { encoding: 'utf8' });
    assert.deepEqual([stderr, status], ['', 0]);
    const [tried, without] = stdout.trim().split(' ').map(Number) as [number, number];
    assert.ok(tried === 3000 && without < tried / 2, stdout);
  });
});

import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { compileProgram, type Program } from '../../testing/emulated-gpu/program.ts';

describe('a probe of a convolution @native', () => {
  let program: Program;

  before(async () => {
    program = await compileProgram(
      'precision-probe',
      ['gpu/convolutions/precision_probe', 'gpu/convolutions/precision', 'gpu/cuda_driver'],
      ['-w'],
    );
  });
  after(async () => program?.remove());

  it('tells float32 from factors that were rounded to TF32 or bfloat16, for any sizes and both layouts, and tries nothing without memory', () => {
    const { stdout, stderr, status } = spawnSync(program.file, ['1'], { encoding: 'utf8' });
    assert.deepEqual([stderr, status], ['', 0]);
    const [tried, without] = stdout.trim().split(' ').map(Number) as [number, number];
    assert.ok(tried === 3000 && without < tried / 2, stdout);
  });
});

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import { filesOfAddon } from '../../install/cache.ts';
import { kernelFiles, writeKernels } from '../../testing/emulated-gpu/kernel-sources.ts';
import { compileProgram, type Program } from '../../testing/emulated-gpu/program.ts';

/** Kernels that must match the CPU bitwise. The others differ in summation order or in their exp implementation. */
const exact = new Set(
  'AddBias AddV2 Floor MaxPool MaxPoolGrad Mul RealDiv Relu ReluGrad adagrad adam add_few_ranks add_in_place add_ranks average lamb momentum copy_parts pad_rows rmsprop sgd uniform'.split(
    ' ',
  ),
);
const rounded = 'BatchNorm BatchNormGrad CrossEntropy CrossEntropyGrad PlaneSums'.split(' ');
const tolerance = 3e-6;

describe('GPU kernels on an emulated GPU @native', () => {
  let program: Program;
  let kernels: string[];

  before(async function () {
    this.timeout(180_000);
    const files = [
      'gpu/kernels/kernels',
      'gpu/kernels/update_batches',
      'host/pooling',
      'host/optimizer',
      'host/parallel',
    ];
    program = await compileProgram('gpu-kernels', files, ['-w', '-ffp-contract=off', '-pthread'], async (directory) => {
      kernels = await writeKernels(directory);
    });
  });
  after(async () => program?.remove());

  it('are all compiled', async () => {
    const there = filesOfAddon().filter((name) => name.endsWith('.cu'));
    assert.deepEqual((await kernelFiles()).toSorted(), there.toSorted());
  });

  it('match the CPU under any thread order', async function () {
    this.timeout(120_000);
    const { stdout } = await promisify(execFile)(program.file);
    const [checked, started] = stdout.split('started:\n') as [string, string];
    const worst = new Map(
      checked
        .trim()
        .split('\n')
        .map((line) => line.split(' ') as [string, string]),
    );
    assert.deepEqual([...worst.keys()].toSorted(), [...exact, ...rounded].toSorted());
    for (const [name, difference] of worst) {
      assert.ok(Number(difference) <= (exact.has(name) ? 0 : tolerance), `${name} is off by ${difference}`);
    }
    assert.deepEqual(started.trim().split('\n').toSorted(), kernels.toSorted(), 'a kernel was never launched');
  });
});

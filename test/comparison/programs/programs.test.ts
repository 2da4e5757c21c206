import assert from 'node:assert/strict';
import { globSync } from 'node:fs';
import { buildTraining } from '../../../worker/compile/build.ts';
import { openTestEngine, testEngines } from '../../../worker/engine/testing/test-engines.ts';
import type { TrainingProgram } from '../../../worker/program/define.ts';
import { loadProgram } from '../../../worker/program/load.ts';
import { train } from '../train.ts';
import { referenceLosses } from './reference-losses.ts';

const here = import.meta.dirname;
const programs = globSync('**/*.ts', { cwd: here }).filter(
  (file) => !/^(samples|reference-losses|.*\.test)\.ts$/.test(file),
);
/** XLA compiles each program, and each-layer.test.ts covers the layers of the others. */
const quickOnXla = /^kinds|attention|vae|transfer-cnn|mnist-core/;
/** The programs that take the longest to compile. */
const slowOnXla = /transformer|tagger|attention/;
const steps = 40;

function tagOnXla(file: string): string {
  if (!quickOnXla.test(file)) return ' @long';
  return slowOnXla.test(file) ? ' @slow' : '';
}
const [batchSize, seed] = [16, 1];

for (const engine of testEngines) {
  describe(`typical user programs on the ${engine} engine${engine === 'wasm' ? '' : ' @native'}`, () => {
    for (const file of programs.toSorted()) {
      it(`learn: ${file}${engine === 'xla' ? tagOnXla(file) : ''}`, async () => {
        const program = await loadProgram({ module: file }, here);
        const training = await build(engine, program);
        const { losses, warnings } = await train(training, steps);
        assert.deepEqual(warnings, []);
        const mean = (some: readonly number[]) => some.reduce((sum, loss) => sum + loss, 0) / some.length;
        const [before, after] = [mean(losses.slice(0, 8)), mean(losses.slice(-8))];
        assert.ok(after < 0.95 * before, `the loss went from ${before} to ${after}`);
        const isPlain = file.startsWith('kinds/');
        if (!isPlain && engine !== 'xla') return;
        // The other programs use dropout or datasets, so their reference is TensorFlow.js's WASM kernels.
        const expected = isPlain
          ? await referenceLosses(program, batchSize, seed)
          : (await train(await build('wasm', program), 3)).losses;
        assertNear((await train(await buildTraining(training.request), expected.length)).losses, expected);
      });
    }
  });
}

async function build(name: (typeof testEngines)[number], program: TrainingProgram) {
  return buildTraining({
    program,
    parameters: {},
    batchSize,
    seed,
    recycling: true,
    engine: await openTestEngine(name),
  });
}

function assertNear(losses: readonly number[], expected: readonly number[]): void {
  const isNear = expected.every((loss, step) => Math.abs((losses[step] as number) / loss - 1) < 2e-4);
  assert.ok(isNear, `losses are ${losses.join(', ')}, expected ${expected.join(', ')}`);
}
